"""Membership: who is a peer, by which path, why it exits, and when it is tried again.

`Membership` takes sightings, announcements, results of connections and time, and does no I/O. It queues actions and
events in its table, and asks its `MembershipHost` for port checks and connections. This package logs each step below at
debug level, in lines that start with the node's UUID.

**The record of a node** has parts with one writer each::

    state, name, groups ...   table.py              path         path.py, which has its transition table
    health, silence           failure_detector.py   connection   zre/connector.py
    leaving                   departures.py         session      session.py

**Its state**::

    SIGHTED  a backend has reported it, or it has contacted this node
    ALIVE    it has introduced itself, by HELLO or an announcement, and can be connected to (`finder.py`)
    EVASIVE  pings are unanswered, or its connection broke; any packet makes it ALIVE again (`failure_detector.py`)
    GONE     `departures.py` has chosen a reason, and `Membership._release` has freed all but its path

`meeting.py` has the stages before ALIVE. `suspicion.py` has those after a silence, and the rules that declare it dead.
`path_selector.py` moves a peer's traffic to a better address.

**Why it exits, and when it is tried again**::

    goodbye          it said so, and has not refuted that               never; it is ignored for 3 s
    withdrawn        TIPC reports its end, and no goodbye follows       never
    replaced         another node has its endpoint                      never
    revoked ...      its key is no longer accepted (`ExpulsionReason`)  never
    new secret       this node's secret has been replaced               as a lost node
    restarted        its HELLO cannot resume the session                at once, by that HELLO
    link lost        its connection broke, or its port is closed        as a lost node
    expired          pings and probes went unanswered on every path     as a lost node
    out of reach     its machine has left the TIPC cluster              as a lost node
    moved            a plain ZRE peer has another address               as a lost node
    messages lost    its messages have a gap                            as a lost node
    refused          it has unpinned this node's key                    as a lost node
    not responding   it reads nothing, or an internal error occurred    as a lost node

"Never" means that this node does not look for it; it may still announce itself, or be reported again.
A lost node that was found on the link returns with its next announcement. Any other is queried after 2 s and then with
backoff up to 60 s, but every 6 s while it may well be alive (`LostNodes`). When one returns, all are queried within
2 s; on the link, that starts once none has returned for a second. After 300 s it is left to working backends, unless
the application named it. `RetrySchedule` has all delays.
"""
