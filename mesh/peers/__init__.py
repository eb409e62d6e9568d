"""Membership: who is a peer, by which path, why it exits, and when it is tried again.

`Membership` (`membership.py`) takes sightings, announcements, results of connections and time, and does no I/O. It
queues actions and events in its table, and asks its `MembershipHost` (`host.py`) for port checks and connections.

- `finder.py` finds and reaches a node. `path.py` has the states of the path to it, and `forwarding.py` follows hubs.
- `failure_detector.py` or a message (`zre/core.py`) ends a peer, always by `PeerTable.exit`. `Membership._release` then
  frees its state.
- `Finder.lost` decides whether it is tried again, and `retry_schedule.py` has the delays and budgets.

The logger of this package records each of these steps at debug level. Each line starts with the node's UUID.
"""
