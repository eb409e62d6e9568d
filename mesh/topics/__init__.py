"""Publish/subscribe between the nodes of a mesh, without a broker.

A subscription gets the messages of a publisher in order and at most once. Each lost message is counted, or else a
warning says that some may be missing. `docs/internals/architecture.md` leads from a symptom to a file, and
`docs/internals/wire/topics.md` specifies the protocol.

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

From `publish` to `async for`
-----------------------------
1. `Node.publish`, `Batcher.publish` (`publishing/batching.py`): the value is encoded. The first message of an iteration
   of the event loop goes on at once, and later ones are *pending* until it ends.
2. `Log.publish`, `Log.flush` (`log/log.py`): the message gets its timestamp and number. The pending messages become a
   batch, which joins the recent ones (`log/recent.py`).
3. `Cursor.append` (`log/cursor.py`): the cursor of each matching subscription gets a reference to the batch.
4. `Multiplexer.send` (`log/multiplexer.py`): while the connection has room, batches leave as `Data` frames through
   `Session.write` (`publishing/session.py`). They stay in the cursor until they are acknowledged.
5. `NativeProtocol.handle_data` (`subscribing/native.py`): the subscriber joins the pieces, and decodes the batch once
   for all its subscriptions.
6. `Reader.take` (`log/reader.py`): a batch that does not continue the position is ignored. Otherwise the reader returns
   its new messages, and a `Gap` wherever numbers are missing.
7. `Delivery.deliver` (`subscribing/delivery.py`): permissions and last words apply. In a catch-up, the `Ledger`
   (`state/ledger.py`) also removes what a keeper has delivered.
8. `Inbox.put_many` (`inbox.py`): the messages join the subscription's queue, or go straight to a waiting task.
9. `Subscription.__anext__` (`subscription.py`): the application takes them.

A subscription begins with `SubscriptionManager.open`, which has each connection send `Open`. At the publisher,
`Session._new_cursor` makes the cursor, and `log/catch_up.py` selects its first batches. A node's own subscriptions get
their messages directly after step 2 (`subscribing/local.py`).

An outage
---------
1. The connection breaks. `Session.disconnect` rewinds each cursor to its acknowledged position (`Cursor.attach`), and
   batches still join it. The subscriber's readers outlive the connection too (`subscribing/progress.py`).
2. `Connection` (`subscribing/connection.py`) reconnects, and opens each subscription with its reader's position.
   `Session._resume` releases the batches up to there, and attaches the cursor to the new `Multiplexer`.
3. If the subscriber was declared dead meanwhile, `PublisherSocket.handle_exited` has deleted its cursors. It gets new
   ones from the recent batches and kept values. They end with each topic's number, so the reader finds the gaps.
4. If an upload needs that subscriber, `publishing/outages.py` keeps its cursors for two minutes instead, and `publish`
   and `flush` wait for it.

A full link
-----------
1. `Multiplexer._has_room` stops sending, because the window (`mesh/window.py`) or the kernel's buffer is full. Batches
   pile up in their cursors. Each `Ack` makes room again, and the cursors take turns with pieces of their batches.
2. Before a cursor begins a batch, `Cursor.refresh` leaves out what `latest` or `max_age` does not want. With `latest`,
   the newest messages of all topics form a *round*, which is sent in full, so that no topic starves.
3. Beyond its limit, `Cursor.append` drops the oldest tenth of the queue. In both cases, `Cursor.compact` replaces the
   batches by a *summary*: each topic's last number, the `Reason`, and the rows that must survive. Those are last words
   and forget notices, and current kept values or the newest messages, depending on the reason.
4. Batches with `wait=True` are not dropped for room. Instead, `Publication.wait_for_room` delays `publish` while a
   cursor has too many, or while the subscriber has paused the subscription (`subscribing/backpressure.py`).
   `publishing/uploads.py` counts those that a topic's last ordinary subscription leaves behind when it closes.

When a node leaves, `publishing/closing.py` sends what it can, and compacts the rest, so that only its numbers follow.

Forget
------
`Node.forget` withdraws what its own node has published on a topic. A *deletion* is something else: an empty kept
message, which also ends the stored values of others (`state/current.py`).

1. `Log.forget` releases the kept values, and appends a *forget notice* to the cursors: a row with the flag `FORGET`. It
   has no number, so no counter would show its loss. It must therefore survive `Cursor.compact`.
2. A cursor that is made later gets the notice from the recent batches, or from those that `Log.catch_up` remembers.
3. `Registry.forget_for` (`subscribing/registry.py`) removes the value from the ledger, and calls `Inbox.forgotten`,
   which keepers and the MQTT bridge set. An application's subscription yields no message for it.
4. For keepers that are away, `Publication.forget` also gives a few subscribers a *tombstone* (`state/tombstones.py`).

Loss counts
-----------
- `missed`: `Cursor.compact` has left them out for a full queue or a closing publisher, or the recent batches no longer
  had them. `Reader.take` finds the gap, and `Delivery.count` adds it.
- `skipped` and `expired`: the same, for `latest` and `max_age`. `latest.py` and `Inbox.without_expired` add those that
  are replaced or expire at the subscriber.
- `dropped`: the subscription's own queue was full (`MessageQueue._make_room`).
- `rejected`: the value had the wrong type (`Inbox._read`).
- `publish_dropped`: the publisher's count for `Cursor.compact`, a subscriber's death and `Uploads`
  (`PublisherSocket._count_dropped`).

`losses.py` attaches missed and dropped messages to the next one of their topic, as `message.missed`. If the final
numbers never arrive, `Connection._report_unknown_loss` warns instead. So does `Delivery.warn_of_uncounted` if a new
cursor comes too late to know where its topics began.

Terms:

- *piece*: a part of a large batch or call, which smaller ones can overtake.
- *turn*: the share of a connection or of the event loop that one cursor, call or client gets before the next.
- *round*: a pass that serves each one once: the topics of a cursor with `latest`, or the peers that are pinged; also
  the moment at which a small mesh announces itself.
- *interest, solicitation*: a subscriber's patterns, sent without a connection; the publisher's request to connect.
- *prospect*: a subscriber that has sent its interest, and has no connection.
"""
