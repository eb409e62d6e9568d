"""The transport for each scheme, imported when first used."""

from errno import EPROTONOSUPPORT
from functools import cache
from importlib import import_module
from typing import TYPE_CHECKING, cast

from covey.endpoint import split_endpoint
from covey.errors import EndpointError

from .transport import GroupTransport, LinkTransport, StreamTransport

if TYPE_CHECKING:
    from .names import NameService

STREAM_SCHEMES = {
    "tcp": ("covey.transports.tcp", "TcpTransport"),
    "tipc": ("covey.transports.tipc.transport", "TipcTransport"),
    "ipc": ("covey.transports.ipc", "IpcTransport"),
}
"""Schemes that carry ZMTP over a stream socket."""

LINK_SCHEMES = {
    "inproc": ("covey.transports.inproc", "InprocTransport"),
}
"""Schemes that create their links directly, without a stream socket."""

GROUP_SCHEMES = {
    "udp": ("covey.transports.udp.transport", "UdpTransport"),
    "epgm": ("covey.transports.multicast.transport", "PgmTransport"),
    "pgm": ("covey.transports.multicast.transport", "PgmTransport"),
}
"""Schemes for multicast."""

NAME_SCHEMES = {
    "mesh": ("covey.mesh_names", "MeshNames"),
}
"""Schemes whose addresses are names of sockets."""

_INTERNAL_STREAM_SCHEMES = {"socketpair": ("covey.transports.socket_pairs", "SocketPairTransport")}
_STREAM_GROUP_SCHEMES = {"tipc": ("covey.transports.tipc.multicast", "TipcGroupTransport")}


@cache
def _load(module: str, name: str) -> object:
    return getattr(import_module(module), name)()


def link_transport(endpoint: str) -> LinkTransport | None:
    """Return the transport of an endpoint whose scheme is in `LINK_SCHEMES`, or None.

    Raises:
        EndpointError: the scheme is missing.
    """
    scheme, _ = split_endpoint(endpoint)
    found = LINK_SCHEMES.get(scheme)
    return cast("LinkTransport", _load(*found)) if found is not None else None


def name_service(endpoint: str) -> NameService | None:
    """Return the service that finds the sockets bound to an endpoint, or None if it is an address.

    Raises:
        EndpointError: the scheme is missing.
    """
    found = NAME_SCHEMES.get(split_endpoint(endpoint)[0])
    return cast("NameService", _load(*found)) if found is not None else None


def group_transport(endpoint: str, *, by_group: bool) -> GroupTransport | None:
    """Return the transport of a multicast endpoint, or None for others.

    Args:
        endpoint: any endpoint.
        by_group: whether it is for a RADIO or DISH, for which a TIPC service is a multicast address.

    Raises:
        EndpointError: the scheme is missing.
    """
    scheme, address = split_endpoint(endpoint)
    found = GROUP_SCHEMES.get(scheme)
    if found is None and by_group and address.startswith("{"):
        found = _STREAM_GROUP_SCHEMES.get(scheme)
    return cast("GroupTransport", _load(*found)) if found is not None else None


def stream_transport(endpoint: str) -> StreamTransport:
    """Return the transport of an endpoint over stream sockets.

    Raises:
        EndpointError: the scheme is missing or is not a stream transport.
    """
    scheme, _ = split_endpoint(endpoint)
    found = STREAM_SCHEMES.get(scheme) or _INTERNAL_STREAM_SCHEMES.get(scheme)
    if found is None:
        known = ", ".join(
            f"{name}://" for name in (*STREAM_SCHEMES, *LINK_SCHEMES, *GROUP_SCHEMES, *NAME_SCHEMES)
        )
        reason = f"unknown transport {scheme!r}; use one of {known}"
        raise EndpointError(endpoint, reason, EPROTONOSUPPORT)
    return cast("StreamTransport", _load(*found))
