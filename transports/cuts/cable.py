"""Connects a node to the switch of its test network."""

import socket
from functools import lru_cache

from .links import LINK_TYPES
from .sockets import CuttableSocket
from .switch import Switch, label_of

_open_switch = lru_cache(1)(Switch)


def socket_class_for(name: str, network: str, beacon_port: int) -> type[socket.socket] | None:
    """Return the class for a node's sockets; None if the network has ended, or belongs to another account."""
    try:
        switch = _open_switch(network)
    except OSError:
        return None
    switch.add_name(name)
    attributes = {
        "switch": switch,
        "label": label_of(name),
        "beacon_port": beacon_port,
        "link_types": LINK_TYPES,
    }
    return type("NodeSocket", (CuttableSocket,), attributes)
