"""Publish/subscribe between the nodes of a mesh, without a broker.

`manager.Topics` is the entry point. It owns `publishing/` (one socket that serves all subscribers), `subscribing/` (one
connection to each publisher) and `storage/` (keepers). `wire.py` lists the frames. Busy topics may take a second path
to their subscribers, `multicast/`, without affecting the protocol below.

The delivery protocol
---------------------
The protocol guarantees that a subscription gets the messages of a topic and publisher in order and at most once, and
that every lost message is counted. A message has no sequence number. Its publisher's timestamp identifies it, because
the timestamps of one node strictly increase.

Session
    A subscriber has one session for each publisher, which outlives their connections. Within it, each subscription has
    a *cursor*: a state, and a *position*, the timestamp up to which it has that publisher's messages.

Catch-up
    On SUBSCRIBE, the publisher sends its last words (WILL), and frames addressed to that subscription alone: kept
    values (KEPT), then messages from its *replay buffer* that are newer than the position (RECENT). CURRENT ends the
    catch-up. A node with a keeper continues with stored values (STORED) and ends them with COMPLETE.

Live delivery
    After CURRENT, each message crosses the connection once (MESSAGE or BLOCK), and the subscriber hands it to all live
    subscriptions that match. If the subscriber's queue at the publisher is full, the message is dropped and reported
    (MISSED).

Checkpoint
    A MARK frame starts a checkpoint, from which both sides count messages for each topic. After a reconnect, the
    publisher reports how many it has published since then and cannot replay (SINCE). The subscriber subtracts those
    that it received; the rest were lost. A connection may also break during a catch-up, before the next MARK. So
    each catch-up begins with the number of earlier messages on each topic (TOTALS), to compare with the next one.

Duplicates
    Messages can also arrive by a second route: a repeated catch-up, a keeper, or last words. Each subscription's
    *ledger* (`ledger.py`) decides whether it already has such a message, or a newer one.

Flow control
    A subscription that fills up with `wait=True` messages asks the publisher to wait on its topics (PAUSE, RESUME),
    while the connection stays open for others. The subscriber answers each SYNC with an ACK. `Node.flush` and a leaving
    node wait for these ACKs, which also clock the send window of `latest` subscriptions.

::

    subscriber                                 publisher
    MARK, HELLO, SUBSCRIBE ..., MARK    --->
                                        <---   CLOCK, [SINCE ...]
                                        <---   TOTALS, WILL ..., KEPT ..., RECENT ..., CURRENT    for each subscription
                                        <---   MARK, MESSAGE, BLOCK, ...
"""
