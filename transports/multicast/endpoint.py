"""Multicast endpoints, in the forms that libzmq accepts, and interface selection.

`scheme://[interface;]group[,group ...][;send-group]:port`. The interface is an address, a network (`10.0.0.0/24`)
or a name. The default group is 239.192.0.1. IPv6 groups must be in brackets.
"""

import ipaddress
import socket

from msgspec.structs import replace

from covey.endpoint import parse_number, split_endpoint
from covey.errors import EndpointError
from covey.system.interface_lookup import interface_addresses, list_interfaces
from covey.system.interface_record import Flag, Interface
from covey.util.values import Value

DEFAULT_GROUP = "239.192.0.1"
"""The group used when an endpoint names none, as in OpenPGM."""
_MAX_GROUPS = 20
"""Linux lets a socket join this many groups by default (`igmp_max_memberships`)."""


class InterfaceNotReady(EndpointError):
    """The named interface exists, but is down or has no address that can be used yet."""


class MulticastAddress(Value):
    """The parts of an endpoint."""

    interface: str
    """The interface as written; empty to let the routing table choose."""
    groups: tuple[str, ...]
    """Groups to receive from; numeric."""
    send_group: str
    port: int

    @property
    def is_ipv6(self) -> bool:
        """Whether the groups are IPv6."""
        return ":" in self.send_group

    def __str__(self) -> str:
        """Format the endpoint in canonical form, without the scheme."""
        groups = ",".join(map(_bracketed, self.groups))
        tail = "" if self.groups == (self.send_group,) else ";" + _bracketed(self.send_group)
        return f"{self.interface};{groups}{tail}:{self.port}"


def _bracketed(address: str) -> str:
    return f"[{address}]" if ":" in address else address


def parse_multicast(endpoint: str) -> MulticastAddress:
    """Parse a multicast endpoint. Raises EndpointError if it is malformed, or a group is not multicast."""
    scheme, text = split_endpoint(endpoint)
    body, separator, port_text = text.rpartition(":")
    if not separator or "]" in port_text:
        hint = f"write {scheme}://INTERFACE;GROUP:PORT, in quotes in a shell"
        raise EndpointError(endpoint, f"the port is missing; {hint}")
    port = _parse_port(endpoint, port_text)
    fields = body.split(";")
    if len(fields) > 3:
        raise EndpointError(endpoint, "at most INTERFACE;GROUPS;SEND-GROUP may precede the port")
    if len(fields) == 1:
        fields = ["", *fields] if _is_group(fields[0]) else [fields[0], DEFAULT_GROUP]
    group_texts = fields[1].split(",", _MAX_GROUPS)
    if len(group_texts) > _MAX_GROUPS:
        raise EndpointError(endpoint, f"at most {_MAX_GROUPS} groups")
    groups = tuple(_parse_group(endpoint, group_text) for group_text in group_texts)
    send_group = _parse_group(endpoint, fields[2]) if len(fields) == 3 else groups[0]
    if len({":" in group for group in (*groups, send_group)}) > 1:
        raise EndpointError(endpoint, "groups of IPv4 and IPv6 cannot be mixed")
    return MulticastAddress(fields[0], groups, send_group, port)


def _parse_port(endpoint: str, text: str) -> int:
    port = parse_number(text, 65535)
    if not port:
        raise EndpointError(endpoint, f"{text!r} is not a port; multicast needs a number from 1 to 65535")
    return port


def _is_group(text: str) -> bool:
    try:
        return ipaddress.ip_address(_bare(text.split(",")[0])).is_multicast
    except ValueError:
        return False


def _parse_group(endpoint: str, text: str) -> str:
    try:
        address = ipaddress.ip_address(_bare(text))
    except ValueError:
        raise EndpointError(endpoint, f"{text!r} is not the address of a multicast group") from None
    if not address.is_multicast:
        raise EndpointError(endpoint, f"{address} is not a multicast group (224.0.0.0/4 or ff00::/8)")
    refuse_scope(endpoint, str(address))
    return str(address)


def _bare(text: str) -> str:
    return text[1:-1] if text.startswith("[") and text.endswith("]") else text


def refuse_scope(endpoint: str, group: str) -> None:
    """Raise EndpointError for a scoped group such as `ff02::1%eth0`: the interface must be written before the group."""
    bare, separator, scope = group.partition("%")
    if separator:
        raise EndpointError(endpoint, f"the interface must precede the group: {scope};[{bare}]")


SCHEMES = ("epgm", "pgm")


class MulticastEndpoint(Value):
    """A parsed endpoint with its interface."""

    text: str
    """The endpoint in canonical form, with its scheme."""
    address: MulticastAddress
    interface: Interface
    raw: bool
    """Whether PGM is sent directly in IP, not in UDP."""

    @property
    def send_group(self) -> bytes:
        """The group to send to, packed."""
        return ipaddress.ip_address(self.address.send_group).packed


def resolve_endpoint(endpoint: str, device: str = "") -> MulticastEndpoint:
    """Parse a PGM endpoint and find its interface, which must be `device` unless that is empty.

    Raises:
        EndpointError: it is malformed, or no interface matches.
    """
    scheme, _ = split_endpoint(endpoint)
    if scheme not in SCHEMES:
        raise EndpointError(endpoint, "PGM endpoints look like epgm://INTERFACE;GROUP:PORT or pgm://...")
    address = parse_multicast(endpoint)
    found = resolve_address(endpoint, address, device)
    if not found.interface.has(Flag.UP):
        raise InterfaceNotReady(endpoint, f"interface {found.interface.name!r} is down")
    return replace(found, text=f"{scheme}://{address}", raw=scheme == "pgm")


def resolve_address(endpoint: str, address: MulticastAddress, device: str) -> MulticastEndpoint:
    """Return the endpoint of a UDP group on its interface; `device` is the option `bindtodevice`.

    Raises:
        EndpointError: no interface matches, or the address names another one than `device`.
    """
    interface = resolve_interface(endpoint, address.interface or device, address.send_group, address.port)
    if device and interface.name != device:
        raise EndpointError(endpoint, f"it uses {interface.name}, but the option bindtodevice is {device!r}")
    # With the device as its name, the endpoint never moves to another interface during an outage.
    pinned = replace(address, interface=device or address.interface)
    return MulticastEndpoint(endpoint, pinned, interface, raw=False)


def group_endpoint(interface: Interface, group: str, port: int) -> MulticastEndpoint:
    """Return the endpoint of a UDP group on an interface that the caller has chosen."""
    address = MulticastAddress(interface.name, (group,), group, port)
    return MulticastEndpoint(f"udp://{address}", address, interface, raw=False)


def matching_interfaces(address: MulticastAddress, rows: list[Interface]) -> list[Interface]:
    """Return the interfaces in `rows` that an endpoint names; if it names none, those on its group's route."""
    try:
        wanted = address.interface.strip("[]") or _address_on_route("", address.send_group, address.port)
    except EndpointError:
        return []
    return [row for row in rows if _matches(wanted, row)]


_HINT = "name an interface before the group, as in eth0;239.192.1.1:5555"


def resolve_interface(endpoint: str, wanted: str, group: str, port: int) -> Interface:
    """Find an interface by name, address or network; if `wanted` is empty, the one on the route to the group.

    Raises:
        EndpointError: there is no such interface, or it has no address of the group's family.
    """
    is_ipv6 = ":" in group
    wanted = wanted.strip("[]") or _address_on_route(endpoint, group, port)
    rows = [row for row in interface_addresses() if (":" in row.address) is is_ipv6]
    for row in rows:
        if _matches(wanted, row) and not row.is_tentative:
            return row
    kind = "IPv6" if is_ipv6 else "IPv4"
    known = ", ".join(f"{row.name} ({row.address.partition('%')[0]})" for row in rows) or "none"
    is_tentative = any(_matches(wanted, row) for row in rows)
    if is_tentative or any(row.name == wanted for row in list_interfaces()):
        raise InterfaceNotReady(endpoint, f"interface {wanted!r} has no {kind} address; available: {known}")
    raise EndpointError(
        endpoint, f"no interface has the name {wanted!r} or that {kind} address; available: {known}"
    )


def _address_on_route(endpoint: str, group: str, port: int) -> str:
    """Return the address from which the kernel would send to the group; nothing is sent."""
    family = socket.AF_INET6 if ":" in group else socket.AF_INET
    with socket.socket(family, socket.SOCK_DGRAM) as probe:
        probe.setblocking(False)
        try:
            probe.connect((group, port))
        except OSError as error:
            raise EndpointError(endpoint, f"no route to {group} ({error.strerror}); {_HINT}") from error
        source = str(probe.getsockname()[0])
    if ipaddress.ip_address(source).is_unspecified:
        raise EndpointError(endpoint, f"the route to {group} has no address; {_HINT}")
    return source


def _matches(wanted: str, row: Interface) -> bool:
    if wanted == row.name:
        return True
    address = ipaddress.ip_address(row.address.partition("%")[0])
    bare, _, scope = wanted.partition("%")
    if scope and scope not in (row.name, str(row.index)):
        return False  # Several interfaces may have the same link-local address.
    try:
        if "/" in bare:
            return address in ipaddress.ip_network(bare, strict=False)
        return ipaddress.ip_address(bare) == address
    except ValueError:
        return False
