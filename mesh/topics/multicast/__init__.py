"""Sends a busy topic once to all its subscribers on a link. `docs/wire/multicast-topics.md` specifies the protocol.

A *feed* is a stream of numbered datagrams from one publisher to some of its subscribers, its *members*. Each member
keeps its connection, which carries keys, repairs and all other frames. It merges both streams into exactly the frames
that the connection alone would have carried, so sessions, numbers and catch-ups know nothing of multicast.

The publisher holds each frame until all members have acknowledged it in a report. A member for which multicast fails
gets the rest of the feed over its connection. So multicast can delay a message, but not lose it.

One rule decides who is a member: no subscriber may do worse than on its own connection. A member that holds the feed
back leaves it, a feed that falls behind gives up, and a subscriber returns once its connection shows that it keeps up.

| module | responsibility |
| --- | --- |
| `wire.py` | the formats of datagrams and frames |
| `sealing.py` | encrypts records, and authenticates their sender |
| `grouping.py` | decides which subscribers share a feed |
| `sender.py`, `send_queue.py`, `member.py` | the publisher's end: records, repairs, flow control, failure detection |
| `pace.py` | compares a feed with the connections that it replaces |
| `receiver.py`, `merger.py` | a member's end: reassembly, reports, and the order of both streams |
| `network.py` | interfaces and sockets |

Only `network.py` does I/O. `multicast/feeds.py`, `multicast/feed.py` and `subscribing/feed.py` drive the rest.
"""
