"""Publish/subscribe between the nodes of a mesh, without a broker.

A subscription gets the messages of a publisher in order and at most once. Each lost message is counted, or else a
warning says that some may be missing. "Inside topics" in `docs/internals/architecture.md` follows a message through the
code, and `docs/internals/wire/topics.md` specifies the protocol.

| part | holds |
| --- | --- |
| `manager.py` | `Topics`, which owns the other parts |
| `log/` | the four rules of delivery: a publisher's log, its cursors, and a subscription's readers. Start here |
| `publishing/` | the socket that serves all subscribers |
| `subscribing/` | a connection to each publisher that has something for this node |
| `inbox.py`, `subscription.py` | the queue of a subscription, and the application's view of it |
| `multicast/` | a second carrier for the batches of a cursor |
| `state/`, `storage/` | current values, and keepers. Plain messages need neither |

::

    subscriber                   publisher
    Hello, Clock, Open ...  -->
                            <--  Clock, Will ..., Opened
                            <--  Data ...                 kept values and recent messages, then live ones
                            <--  Poll
    Ack                     -->                           lets the cursors release what was sent
                            <--  End                      as it leaves: everything was sent or counted

Messages can also come from a keeper, or as the last words of a dead node. Those have no numbers, so each subscription's
*ledger* (`state/ledger.py`) decides whether it already has such a message, or a newer one.

When to connect
---------------
With up to 16 publishers, a subscriber connects to all of them. With more, it first asks
(`SubscriptionManager._follow`), so that its connections depend on its work. Nothing else about a connection differs.

Interest
    The subscriber sends all its patterns (INTEREST) to each unconnected publisher, and again when they change
    (`subscribing/interests.py`). These are the nodes that would learn them from `Open`. No pattern is broadcast, and
    the publisher names no topic. The subscriber connects without a solicitation if the patterns do not fit into a
    datagram, if it is eager or watches traffic, or if the publisher does not answer.

Answer
    The publisher solicits the subscriber if it has a permitted topic that matches, a keeper that may store one, or a
    tombstone for a keeper. Otherwise it remembers the patterns, and answers with its time. That answer stands for an
    empty catch-up on a connection that then broke: `get` is complete, and the readers have a position and count from 0.

Solicitation
    A new topic makes the publisher solicit the waiting subscribers that match (`publishing/prospects.py`). Until one
    has connected, a cursor for each of its patterns holds its messages, and `publish` counts it. `flush`, `last_words`
    and leaving wait for it.

Closing
    Shortly after it has connected, the mesh has grown or a subscription has ended, the subscriber sends INTEREST on its
    connections. A publisher that has nothing for it answers there, so no message can cross the answer, and the
    subscriber closes.
"""
