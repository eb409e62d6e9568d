"""Sends a busy topic once to all its subscribers on a link (`docs/internals/wire/multicast-topics.md`).

A *feed* is a stream of numbered datagrams from one publisher to subscriptions that match the same topics, its
*receivers*. It carries the same `Data` frames as a connection, cut into *records*. Each receiver keeps its connection,
which carries keys, repairs, reports and all other frames.

A receiver's cursor holds each batch until the receiver has reported it. If multicast fails for a receiver, its cursor
rewinds and continues on the connection. So multicast can delay a message, but not lose it. `tuning.py` states the
promises, and has the constants of the rules.

| module | responsibility |
| --- | --- |
| `threshold.py`, `choice.py` | find the busy topics, and decide which subscriptions share a feed |
| `feed.py` | runs one feed: its cursor, its states, its timer, and its receivers' connections |
| `sender.py`, `send_queue.py`, `remote_receiver.py` | the publisher's end: records, repairs, windows, failures |
| `receiver.py` | a receiver's end: reassembly and reports |
| `wire.py`, `sealing.py` | the format of datagrams; the encryption of records, and the proof of their sender |
| `network.py` | interfaces and sockets |

The two ends and `sealing.py` do no I/O. `subscribing/feed.py` drives a receiver's end.

Terms:

- *offer, admit*: to ask a subscriber to listen to a feed; to start sending it batches there.
- *tick*: the unit of a feed's timeouts, which stands still while the publisher's event loop does.
- *audience*: the cursors of a topic.
- *receiver, seat*: a subscription in a feed; what ties it to its cursor and its connection.
- *record, epoch*: as in DTLS, what is encrypted together, here up to 44 datagrams; the lifetime of a key.
- *receiver report*: as in RTCP, what a receiver has got and lost.
- *stripe*: the datagrams of a feed that one of several receiving sockets accepts.
"""
