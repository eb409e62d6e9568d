"""Pulled cables for `covey.testing.Network.cut`. Only the processes of a test load these modules.

A *cut* separates the nodes with certain names from all others. Each end ignores what comes from the other side: a
datagram is dropped, and a connection's data and its end wait in the kernel until the cut is over. Nothing may be
refused, accepted or closed across a cut, because the failure detector would conclude that the peer's machine is up.

`switch.py` has the state that all processes share, `sockets.py` a node's sockets, and `cable.py` its links.
"""
