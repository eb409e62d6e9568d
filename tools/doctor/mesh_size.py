"""Compares the size of a mesh with the kernel's limits on this host."""

import socket
import sys
from collections.abc import Iterator, Sequence
from contextlib import suppress

from covey.discovery.beacon.udp import RECEIVE_BUFFER
from covey.mesh.peer import Peer
from covey.system.limits import FILE_LIMIT_REMEDY
from covey.system.neighbours import larger_table_remedy

from .facts import Finding, HostFacts, warning

_NEARLY_FULL = 0.75
_BYTES_PER_ANSWER = 640
"""What one member's answer takes of `net.core.rmem_max`. Linux's default of 212,992 bytes holds 332."""
_FILES_PER_PEER = 4
"""A node has at most two connections with a peer for calls, and two for topics."""


def granted_receive_buffer() -> int:
    """Return the bytes that Linux grants a node's discovery socket. Other systems grant what it asks for."""
    if sys.platform == "linux":
        with suppress(OSError), socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as udp:
            udp.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, RECEIVE_BUFFER)
            return udp.getsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF) // 2  # Linux reports twice the size.
    return RECEIVE_BUFFER


def diagnose_size(peers: Sequence[Peer], host: HostFacts, receive_buffer: int) -> Iterator[Finding]:
    """Yield a warning for each limit that a mesh with these peers has nearly reached."""
    size = len(peers)
    neighbours = len({peer.endpoint.rpartition(":")[0] for peer in peers if peer.via == "beacon"})
    for table in host.neighbour_tables:
        if table.protocol == "ipv4" and neighbours >= _NEARLY_FULL * table.limit:
            text = (
                f"{neighbours} hosts of this mesh are on the link, and the neighbour table holds {table.limit};"
                " when it is full, packets are lost"
            )
            yield warning("neighbour table", text, larger_table_remedy(table.protocol, table.limit))
    answers = receive_buffer // _BYTES_PER_ANSWER
    if receive_buffer < RECEIVE_BUFFER and size >= _NEARLY_FULL * answers:
        text = (
            f"the mesh has {size} nodes, and a socket buffers about {answers} of their answers;"
            " beyond that, nodes and commands take seconds longer to start"
        )
        yield warning("receive buffer", text, f"on the host: sysctl -w net.core.rmem_max={RECEIVE_BUFFER}")
    if host.file_limit is not None and size * _FILES_PER_PEER >= _NEARLY_FULL * host.file_limit:
        text = (
            f"a program that talks to all {size} nodes needs up to {size * _FILES_PER_PEER} open files,"
            f" and the limit is {host.file_limit}"
        )
        yield warning("open files", text, FILE_LIMIT_REMEDY)
