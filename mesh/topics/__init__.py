"""Publish/subscribe between the nodes of a mesh, without a broker.

`manager.Topics` is the entry point. It owns `publishing/` (one socket that serves all subscribers), `subscribing/` (one
session with each publisher) and `storage/` (keepers). `wire.py` lists the frames. Busy topics may take a second path
to their subscribers, `multicast/`, without affecting the protocol below.

The delivery protocol
---------------------
The protocol guarantees that a subscription gets the messages of a topic and publisher in order and at most once, and
that every lost message is counted. Timestamps order all messages of a publisher, because they strictly increase. In
addition, the messages of each topic have *numbers*, from 1 on, which show how many are missing.

Session
    A subscriber has one session for each publisher, which outlives their connections. Within it, each subscription has
    a *cursor*: a state, a *position* (the timestamp up to which it has that publisher's messages), and for each topic
    the number of the last message that it has accounted for.

Catch-up
    On OPEN, the publisher sends its last words (WILL), and frames addressed to that subscription alone: kept
    values (KEPT), then messages from its *replay buffer* that are newer than the position (RECENT). CURRENT ends the
    catch-up. A node with a keeper continues with stored values (STORED) and ends them with COMPLETE.

Live delivery
    After CURRENT, each message crosses the connection once (MESSAGE or BLOCK), and the subscriber hands it to all live
    subscriptions that match. If the subscriber's queue at the publisher is full, the message is dropped and reported
    (MISSED).

Turns
    A node with several subscriptions, or one with `max_age`, gets a *lane* for each at the publisher
    (`publishing/lanes.py`). When the connection is busy, lanes take turns, large frames go in pieces (PIECE, RECALL),
    and frames that overtake others name their subscriptions (FOR). Order, positions and numbers are therefore those of
    a subscription, not of the connection. A lane also drops what has expired (EXPIRED), and tells a reader that merges
    subscriptions when it is overtaken (BEHIND). In a multicast feed, light subscriptions keep their lanes, and the
    others share one (`publishing/feed_bypass.py`).

Numbers
    Live frames carry no numbers: each message counts one, and MISSED counts those that were left out at its place. In a
    catch-up, frames state their numbers (NUMBERED), and NUMBERS lists those up to which nothing will follow.
    `Cursor.advance` compares each stated number with its own, and so decides whether a message is new, a duplicate, or
    follows a gap. Stating a number twice does no harm, so no count is ever taken back.

Leaving
    A publisher that runs out of time discards its queue. It then sends each subscription its last words and its final
    numbers, followed by END.

Other routes
    Messages can also come from a keeper, or as the last words of a dead node. They have no numbers. Each subscription's
    *ledger* (`ledger.py`) decides whether it already has such a message, or a newer one.

Flow control
    A subscription that fills up with `wait=True` messages asks the publisher to wait on its topics (PAUSE, RESUME),
    while the connection stays open for others. The subscriber answers each SYNC with an ACK. `Node.flush` and a leaving
    node wait for these ACKs, which also clock the send window of `latest` subscriptions.

::

    subscriber               publisher
    HELLO, OPEN ...   --->
                      <---   CLOCK
                      <---   NUMBERS (start), WILL ..., KEPT ..., RECENT ..., CURRENT      for a new subscription
                      <---   WILL ..., KEPT ..., RECENT ..., NUMBERS (missed), CURRENT     for one that resumes
                      <---   MESSAGE, BLOCK, BUNDLE, MISSED ...

When to connect
---------------
In a mesh of up to 16 nodes, a subscriber connects to every publisher. In a larger one it first asks
(`TopicReader._follow`), so that its connections depend on its work. Nothing else about a connection differs.

Interest
    The subscriber sends all its patterns (INTEREST) to each unconnected publisher, and again when they change
    (`subscribing/interests.py`). These are the nodes that would learn them from OPEN. No pattern is broadcast,
    and the publisher names no topic. The subscriber connects without an invitation if the patterns do not fit into a
    datagram, if it watches traffic, or if the publisher is of an earlier release or does not answer.

Answer
    The publisher invites the subscriber if it has a permitted topic that matches, a keeper that may store one, or a
    tombstone for a keeper. Otherwise it remembers the patterns, and answers with its time. That answer stands for an
    empty catch-up on a connection that then broke: `get` is complete, and the cursors have a position and count from 0.

Invitation
    A new topic makes the publisher invite the waiting subscribers that match (`publishing/invitations.py`). Each
    resumes its session as after an outage, so the replay and the numbers work as above. Until then, `publish` counts
    it, and its `Invitation` takes the frames that the replay buffer evicts. `flush`, `last_words` and leaving wait
    for it.

Closing
    Shortly after it has connected, the mesh has grown or a subscription has ended, the subscriber sends INTEREST on its
    connections. A publisher that has nothing for it answers there, so no message can cross the answer, and the
    subscriber closes.

::

    subscriber               publisher
    INTEREST          --->
                      <---   ANSWER (wait)
                      <---   ANSWER (invitation), repeated        when a topic matches
    HELLO, OPEN ...   --->

Nodes of earlier releases count from checkpoints instead. The two files `legacy.py` translate for them.
"""
