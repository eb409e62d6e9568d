"""Pulled cables in a test network, for `covey.testing.Network.cut`. No other program loads these modules.

A *cut* separates the nodes with certain names from all others. Each end ignores what comes from the other side. A
datagram is dropped. A connection's data and its end wait in the kernel until the cut is over, as they would wait in the
sender's. A new connection fails without being refused. Nothing may be refused, accepted or closed across a cut, because
the failure detector would conclude that the peer's machine is up.

`switch.py` has the state that all processes of a test share. `sockets.py` has the sockets of a node, and `links.py` the
links on them. `cable.py` gives both to a node.
"""
