"""`udp://` endpoints as in libzmq: `udp://[interface;]host:port`.

The interface is an address or a name, and is only allowed for multicast. The host is an address (IPv6 in
brackets) or a multicast group; for bind, also `*` or the name of an interface. Host names are not looked up.
"""

import ipaddress
import re

from covey.endpoint import parse_number, split_endpoint
from covey.errors import EndpointError
from covey.transports.multicast.endpoint import refuse_scope
from covey.util.values import Value

_INTERFACE_NAME = re.compile(r"[A-Za-z0-9_.@-]{1,15}\Z", re.ASCII)


class UdpAddress(Value):
    """The parts of an endpoint."""

    interface: str
    """The interface as written; empty for the system's choice."""
    host: str
    """A numeric address, `*`, or the name of an interface."""
    port: int
    """The port; 0 for any free one (only for bind)."""

    @property
    def is_multicast(self) -> bool:
        """Whether the host is a multicast group."""
        try:
            return ipaddress.ip_address(self.host).is_multicast
        except ValueError:
            return False

    def __str__(self) -> str:
        """Return the endpoint in canonical form."""
        host = f"[{self.host}]" if ":" in self.host else self.host
        interface = f"{self.interface};" if self.interface else ""
        return f"udp://{interface}{host}:{self.port}"


def parse_udp(endpoint: str, *, for_bind: bool) -> UdpAddress:
    """Parse an endpoint. Raises EndpointError if it is malformed, or cannot be bound or connected to."""
    _, text = split_endpoint(endpoint)
    interface, separator, target = text.rpartition(";")
    if separator and not interface:
        raise EndpointError(endpoint, "no interface before the semicolon")
    host, colon, port_text = target.rpartition(":")
    if not colon or not host:
        raise EndpointError(endpoint, "must have the form udp://[INTERFACE;]ADDRESS:PORT")
    address = UdpAddress(
        "" if interface == "*" else interface,
        _parse_host(endpoint, host, for_bind=for_bind),
        _parse_port(endpoint, port_text, for_bind=for_bind),
    )
    if interface and not address.is_multicast:
        raise EndpointError(endpoint, "an interface is only for multicast groups")
    if address.is_multicast:
        refuse_scope(endpoint, address.host)
    if address.port == 0 and address.is_multicast:
        raise EndpointError(endpoint, "a multicast group needs a port number")
    return address


def _parse_host(endpoint: str, text: str, *, for_bind: bool) -> str:
    bare = text[1:-1] if text.startswith("[") and text.endswith("]") else text
    if bare == "localhost":
        return "127.0.0.1"
    if bare == "*" and for_bind:
        return bare
    try:
        ipaddress.ip_address(bare)
    except ValueError:
        if for_bind and _INTERFACE_NAME.match(bare):
            return bare
        raise EndpointError(
            endpoint, f"{bare!r} is not an address; udp:// needs a numeric one, not a name"
        ) from None
    if ":" in bare and bare == text:
        raise EndpointError(endpoint, "an IPv6 address must be in brackets")
    return bare


def _parse_port(endpoint: str, text: str, *, for_bind: bool) -> int:
    if for_bind and text == "*":
        return 0
    port = parse_number(text, 65535)
    lowest = 0 if for_bind else 1
    if port is None or port < lowest:
        raise EndpointError(endpoint, f"{text!r} is not a port; use a number from 1 to 65535")
    return port
