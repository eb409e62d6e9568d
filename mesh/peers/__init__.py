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

**From a datagram to `Entered`**

1. `discovery/beacon/sockets.py`, `_readable`: a datagram is read.
2. `discovery/beacon/service.py`, `_receive`: an announcement goes to the announcer; a ZRE beacon becomes a `Sighting`.
3. `discovery/announce/announcer.py`, `_handle_notice`: an unknown node is asked to echo a token; its answer takes steps
   1 to 3 again, and proves its presence.
4. `mesh/peers/membership.py`, `met`: the node's key is checked, and it gets a record in the table.
5. `mesh/peers/finder.py`, `admit`: a TCP handshake shows that it can be reached; not for a node on this machine.
6. `mesh/peers/table.py`, `enter`: the record becomes a peer, and `Entered` is queued.
7. `mesh/connections/driver.py`, `process_actions`: queued events go to the runtime.
8. `mesh/runtime.py`, `handle_event`: the parts of the node get the event, then the streams of `Node.events`
   (`mesh/streams.py`).

A plain ZRE node echoes nothing. Its sighting goes from step 2 through `Runtime.sighted` and `Membership.sighted` to
`mesh/zre/core.py`, which connects to it, and continues with step 6 when it has sent HELLO.

**From a silence to `Exited`** (`docs/internals/wire/failure-detection.md`)

1. `PingSchedule.first_ping_at` (`ping_schedule.py`): a silent neighbour (`ring.py`) is pinged after about an interval,
   and any other peer much later.
2. `FailureDetector._becomes_evasive`: it ignores enough pings, its connection breaks (`connection_lost`), or a member
   reports it (`reported`).
3. `Pinger.probe` (`pinger.py`): its port is probed, and other members are asked whether they hear it.
4. `FailureDetector.evidence`: a closed port ends it, an open one gives it a minute, and no answer counts as a failed
   probe.
5. `FailureDetector._verdict`, `_handle_deadline`: a rule (`Verdict` in `suspicion.py`) declares it dead, unless
   `grace.py` excuses the silence.
6. `FailureReporter.unreachable` (`reporter.py`): a neighbour reports it to everyone, which starts step 2 at the other
   nodes.
7. `Departures.failed` (`departures.py`): it exits with a reason, and `lost_nodes.py` plans to find it again.

Any packet from the peer ends these steps (`FailureDetector.heard`).

Terms:

- *lost node*: one that has exited without a goodbye, and is looked for again.
- *peer record*: all that a node knows about another one, also before it enters and after it exits.
- *ring, neighbour*: the peers in the order of their UUIDs; one of the four next to a node, which it monitors. In
  discovery, a neighbour is any node on the link instead.
- *interval*: the unit of a peer's times: a second, or longer on a slow path.
- *greeting*: the start of a ZMTP handshake, which shows that the peer's program runs.
- *detour*: a query to a suspect through hubs, in case only the direct path has failed.
- *failure report*: a member's word that a peer is unreachable or stalled, which each receiver verifies.
- *suspect*: evasive, or reported and not verified yet.
- *stalled*: silent, although its port is open.
- *brief check*: the verification of a report by pings alone, when many peers fail at once.
- *sweep*: pings to all peers beyond the link, when failures may have gone unreported.
- *grace period*: the extra time for a silent peer that may be roaming, or whose topics fill the link.
- *verdict*: the rule that declares a peer dead.
"""
