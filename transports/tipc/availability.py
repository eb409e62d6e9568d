"""Detects TIPC support on this machine, and looks up the kernel's names for nodes and links.

The topology service reports only their numbers; two requests return the names::

    SIOCGETLINKNAME                       SIOCGETNODEID
    0  node's 32-bit address              0  node's 32-bit address
    4  number of our bearer               4  node's identity, 16 bytes, output
    8  the link's name, 68 bytes, output

All integers are in host byte order. Source: linux/tipc.h.
"""

import socket
import sys
from struct import Struct

from covey.errors import ProtocolError, ResourceError
from covey.system.netlink import attributes
from covey.util.values import Value

from .address import format_node
from .netlink import dump
from .sockets import module_installed, open_socket, own_node

GET_LINK_NAME = 0x89E0
GET_NODE_IDENTITY = 0x89E1

_LINK_REQUEST = Struct("=2I68s")
_NODE_REQUEST = Struct("=I16s")


def link_name(node: int, bearer: int) -> str:
    """Return the name of our link to a node, `NODE:DEVICE-NODE:DEVICE`; empty if the link no longer exists."""
    answer = _ioctl(GET_LINK_NAME, _LINK_REQUEST.pack(node, bearer, b""))
    return answer[8:].partition(b"\0")[0].decode("utf-8", "replace")


def node_identity(node: int) -> str:
    """Return the configured name of a node in the cluster; empty if the kernel no longer has it."""
    return identity_text(_ioctl(GET_NODE_IDENTITY, _NODE_REQUEST.pack(node, b""))[4:])


def identity_text(raw: bytes) -> str:
    """Return a node's identity as text, or in hexadecimal digits if it is not printable; empty for all zeros."""
    stripped = raw.rstrip(b"\0")
    text = stripped.decode("ascii", "replace")
    return text if text.isprintable() and text.isascii() else raw.hex()


def _ioctl(request: int, argument: bytes) -> bytes:
    """Run an ioctl and return the filled-in argument, or empty bytes if there is no result."""
    if sys.platform == "win32":
        return b""
    import fcntl

    try:
        with open_socket(socket.SOCK_RDM) as sock:
            return fcntl.ioctl(sock, request, argument)
    except OSError, ResourceError:
        return b""


# Commands and attributes from linux/tipc_netlink.h.
BEARER_GET = 4
LINK_GET = 8
NET_GET = 14
BEARER = 1
LINK = 4
NET = 7
BEARER_NAME = 1
LINK_NAME = 1
LINK_BROADCAST = 4
LINK_IS_UP = 5
LINK_PROPERTIES = 7
PROPERTY_TOLERANCE = 2
NET_IDENTITY = (3, 4)

_LINKS_SHOWN = 8


class TipcLink(Value):
    """A link to one other node."""

    name: str
    """The names of both ends, `NODE:DEVICE-NODE:DEVICE`, ours first."""
    is_up: bool
    tolerance_ms: int
    """Milliseconds of silence after which the link is considered down."""


class Availability(Value):
    """The kernel's support for TIPC, and its configuration."""

    available: bool
    reason: str = ""
    """Why TIPC is not available, and how to fix it; empty if it is available."""
    module_installed: bool = False
    """Whether the running kernel has the module on disk or built in."""
    identity: str = ""
    """The node's name; empty if none is configured, so that it is not in a cluster."""
    node: int = 0
    """The node's 32-bit address; 0 if it is not in a cluster."""
    bearers: tuple[str, ...] = ()
    """The devices that connect it to other nodes, such as `eth:eth0`."""
    links: tuple[TipcLink, ...] = ()

    def describe(self) -> str:
        """Return a human-readable line: node, bearers and links, or what is missing and how to fix it."""
        if not self.available:
            return self.reason
        name = self.identity
        if not name:
            name = format_node(self.node) if self.node else "without identity"
        if not self.bearers:
            return (
                f"TIPC node {name}, no bearer: it works only on this machine; to join a cluster: "
                "`tipc node set identity NAME` and `tipc bearer enable media eth device DEVICE` (as root)"
            )
        up = sum(link.is_up for link in self.links)
        text = f"TIPC node {name}, bearers {', '.join(self.bearers)}, {up} of {len(self.links)} links up"
        shown = [link.name if link.is_up else f"{link.name} (down)" for link in self.links[:_LINKS_SHOWN]]
        if len(self.links) > _LINKS_SHOWN:
            shown.append("...")
        return f"{text}: {', '.join(shown)}" if shown else text


def probe() -> Availability:
    """Query the kernel. This is fast even without TIPC, and never raises."""
    try:
        with open_socket(socket.SOCK_RDM) as sock:
            node = own_node(sock)
    except ResourceError as error:
        installed = module_installed()
        is_missing = sys.platform == "linux" and not installed
        hint = " (the running kernel's module is not installed)" if is_missing else ""
        return Availability(available=False, reason=error.reason + hint, module_installed=installed)
    try:
        bearers = sorted(_text(bearer[BEARER_NAME]) for bearer in _objects(BEARER_GET, BEARER))
        links = [_read_link(link) for link in _objects(LINK_GET, LINK) if LINK_BROADCAST not in link]
        own = next(iter(_objects(NET_GET, NET)), {})
        identity = identity_text(b"".join(own.get(part, b"") for part in NET_IDENTITY))
        return Availability(
            available=True,
            module_installed=True,
            identity=identity,
            node=node,
            bearers=tuple(bearers),
            links=tuple(links),
        )
    except OSError, ProtocolError, KeyError:  # Sockets work even if this kernel's netlink differs.
        return Availability(available=True, module_installed=True, node=node)


def _objects(command: int, kind: int) -> list[dict[int, bytes]]:
    return [attributes(found[kind]) for found in dump(command) if kind in found]


def _read_link(link: dict[int, bytes]) -> TipcLink:
    tolerance = attributes(link.get(LINK_PROPERTIES, b"")).get(PROPERTY_TOLERANCE, b"")
    return TipcLink(_text(link[LINK_NAME]), LINK_IS_UP in link, int.from_bytes(tolerance, sys.byteorder))


def _text(value: bytes) -> str:
    return value.rstrip(b"\0").decode("utf-8", "replace")
