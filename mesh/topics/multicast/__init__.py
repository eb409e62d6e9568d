"""Sends a busy topic once to all its subscribers on a link. `docs/wire/multicast-topics.md` specifies the protocol.

A *feed* is a stream of numbered datagrams from one publisher to some of its subscribers, its *members*. Each member
keeps its connection, which carries keys, repairs and all other frames. It merges both streams into exactly the frames
that the connection alone would have carried, so sessions, numbers and catch-ups know nothing of multicast.

The publisher holds each frame until all members have acknowledged it in a report. A member for which multicast fails
gets the rest of the feed over its connection. So multicast can delay a message, but not lose it.

A member that holds the feed back or falls behind leaves it, and returns once its connection keeps up. `tuning.py`
states the promises, and has the constants of these rules.

| module | responsibility |
| --- | --- |
| `wire.py` | the formats of datagrams and frames |
| `sealing.py` | encrypts records, and authenticates their sender |
| `start.py`, `feeds.py` | find the busy topics, and route each message to feeds and connections |
| `eligibility.py`, `grouping.py` | decide which subscribers may enter a feed, and which share one |
| `feed.py`, `slot.py` | run one feed: its states, its timer, and its members' connections |
| `sender.py`, `send_queue.py`, `member.py` | the publisher's end: records, repairs, flow control, failure detection |
| `receiver.py`, `merger.py` | a member's end: reassembly, reports, and the order of both streams |
| `network.py` | interfaces and sockets |

The two ends, `grouping.py` and `sealing.py` do no I/O. `subscribing/feed.py` drives a member's end.
"""
