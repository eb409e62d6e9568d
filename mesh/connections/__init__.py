"""A node's sockets, and its connections to peers.

`mesh/peers/` decides, and this package carries it out: `driver.py` checks ports, reports events and runs the timer,
`dialer.py` connects, and `probe.py` probes a silent peer.

::

    a whisper    node → runtime → connections/manager → zre/core → connections/outgoing → the DEALER for that peer
    a message    connections/listener → zre/core → connections/driver → runtime → streams of events

Terms:

- *dial-back*: a connection that a node opens on request, because it cannot accept one.
- *route*: whether a connection to a peer is direct, dialed back or relayed.
- *path*: how a node's datagrams and connections reach another one.
- *damping*: the time for which a path must work before traffic moves to it, which grows if the path flaps.
- *quarantine*: the time for which a new or returning node with an authority hides its peers, until it has checked its
  revocation list.
"""
