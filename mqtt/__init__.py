"""Lets a member of a mesh act as an MQTT broker.

Imports point down this list:

- `http/`, `bridge/`: the HTTP API and MQTT over WebSocket; a client of an external broker.
- `server.py`, `connection.py`, `broker.py`: the ports, one client's connection, and the object that joins the parts.
- `cluster/`, `store/`: the protocol between brokers; the broker's file, to which `sessions/journal.py` supplies the
  changes of sessions.
- `exchange/`: messages and calls between clients and the mesh. `retention/wills.py` registers wills; `order.py` keeps
  each client's order while filters take turns.
- `sessions/`: authentication, subscriptions and queues.
- `protocol/`: packets, filters and properties, without I/O.

A restarted broker or bridge is a new node, for which no publisher has a cursor. At an orderly stop, each therefore
records how far its subscriptions have got (`positions.py`), and its next run looks back to there. The broker's part is
`exchange/restart.py`, and the bridge's `bridge/progress.py` and `last_stop.py`.

MQTT, WebSocket and HTTP share the checks in `sessions/`: `admission.py` limits unauthenticated connections, `gate.py`
checks everything that a client sends, and `Guest.may_read` (`access.py`) checks every message to a client.

Terms:

- *owner*: the broker that keeps a retained message in the mesh, and tells the other brokers about it.
- *cover*: a subscription of the MQTT broker that serves one or more clients' filters.
- *ingress*: the broker's part that brings messages from the mesh to its clients.
"""
