"""Chooses the interfaces to use, with reasons that `covey interfaces` and the doctor print.

`choose` makes the decision, without I/O. The other functions apply it to the process's snapshot of the interfaces.

The default is every interface that is up, leads to a LAN (see `topology`), and can broadcast or multicast. *Pins* are
the names or addresses given with `--interface`. They can select any interface, although beacons may not work there.
Of the pinned interfaces, those that are available are used.
"""

from collections.abc import Iterable, Sequence

from covey.errors import InterfaceError
from covey.system.interface_lookup import list_interfaces
from covey.system.interface_record import Flag, Interface
from covey.util.values import Value

from .topology import Role, roles_of

MUTE = "cannot multicast"
"""Reason for not using an IPv6 address."""
_LOOPBACK = "127.0.0.1"
_DOWN = "is down"
_NO_ADDRESS = "has no IPv4 address"
_TEMPORARY = _DOWN, _NO_ADDRESS
"""Reasons that may be temporary."""
_DUPLICATE = "has another address in the same network, which is used"
_SPARE = "has another address, which is used"
_SELECTED = "was selected"
_NOT_NEEDED = "is not needed alongside IPv4"
_AGGREGATES = {"bridge": "a bridge", "bond": "a bond", "team": "a team", "openvswitch": "an Open vSwitch"}
"""Kinds of masters that receive all packets of their ports."""
_HOST_PREFIX = 32
_SELF_ASSIGNED_PREFIX = 16
_MAX_NAMED = 12
"""Interfaces that one message names. A host may have hundreds."""


class InterfaceUnavailable(InterfaceError):
    """No interface can be used now, but that may change: it is down, or has no address yet."""


class Candidate(Value, gc=False):
    """An interface, and whether and why it is used."""

    interface: Interface
    is_used: bool
    reason: str
    """A phrase that follows the interface's name, such as `is down`."""
    role: Role = Role.LAN


_Options = tuple[tuple[str, ...], bool | None]
_latest: tuple[Sequence[Interface], dict[_Options, list[Candidate]]] = (), {}
"""The latest snapshot, with the decisions for it. All parts of all nodes ask for them after each change."""


def as_pins(interfaces: str | Sequence[str]) -> tuple[str, ...]:
    """Normalize the application's pins (one, several or none) to a tuple."""
    return (interfaces,) if isinstance(interfaces, str) else tuple(interfaces)


def current_candidates(pins: Sequence[str] = (), *, ipv6: bool | None = None) -> Sequence[Candidate]:
    """Return what `choose` decides for this host. Raises OSError if its interfaces cannot be listed."""
    global _latest
    rows = list_interfaces()
    decided_rows, decisions = _latest
    if rows is not decided_rows:
        decisions = {}
        _latest = rows, decisions
    pins = tuple(pins)
    if (pins, True) not in decisions:
        decisions[pins, True] = choose(rows, pins, ipv6=True)
    if (pins, ipv6) not in decisions:  # This is the last step of `choose`, and much cheaper than the others.
        decisions[pins, ipv6] = _with_ipv6(decisions[pins, True], ipv6=ipv6)
    return decisions[pins, ipv6]


def usable_interfaces(pins: Sequence[str] = (), *, ipv6: bool | None = None) -> list[Interface]:
    """Return the interfaces that discovery uses on this host. The arguments are as for `choose`.

    Raises:
        InterfaceError: no interface is usable.
    """
    candidates = current_candidates(pins, ipv6=ipv6)
    if used := [candidate.interface for candidate in candidates if candidate.is_used]:
        return used
    if problems := pin_problems(candidates, pins):
        raise problems[0]
    advice = "connect one, or use --interface lo for this host alone"
    raise InterfaceUnavailable("", f"no usable network interface: {_why_unused(candidates)}; {advice}")


def current_interfaces(pins: Sequence[str] = (), *, ipv6: bool | None = None) -> list[Interface]:
    """Return the interfaces that a node currently uses.

    That is the loopback while there is no network, and none while all pinned interfaces are unavailable.

    Raises:
        InterfaceError: no pin can be used, and one of them is unknown or can never be used.
    """
    try:
        return usable_interfaces(pins, ipv6=ipv6)
    except InterfaceUnavailable:
        if pins:
            return []
        return [row for row in list_interfaces() if row.address == _LOOPBACK and row.has(Flag.UP)]


def check_pins(pins: Sequence[str]) -> list[InterfaceError]:
    """Check pins for mistakes, and return why some are unavailable for now.

    This is for the start of a program. Later, an unknown name means that an adapter was unplugged.

    Raises:
        InterfaceError: a name is unknown, or its interface can never be used.
    """
    problems = pin_problems(current_candidates(pins), pins) if pins else []
    if problems and not isinstance(problems[0], InterfaceUnavailable):
        raise problems[0]
    return problems


def pin_problems(candidates: Sequence[Candidate], pins: Sequence[str]) -> list[InterfaceError]:
    """Return an error for each pin that is not used. Those that may pass (`InterfaceUnavailable`) come last."""
    rows = [candidate.interface for candidate in candidates]
    problems: list[InterfaceError] = []
    for pin in pins:
        name = _on_link(pin, rows)
        matches = [candidate for candidate in candidates if _is_named(candidate.interface, name)]
        if not matches:
            from covey.transports.lookup import numeric_family  # imported here, as only errors need it

            # An address may be assigned later, by DHCP for example; an unknown name is a typo.
            kind = InterfaceUnavailable if numeric_family(pin) else InterfaceError
            problems.append(
                kind(pin, f"no such interface or address; available: {_describe_all(candidates)}")
            )
        elif not any(
            candidate.is_used or candidate.reason in (_DUPLICATE, _NOT_NEEDED) for candidate in matches
        ):
            is_temporary = any(candidate.reason in _TEMPORARY for candidate in matches)
            kind = InterfaceUnavailable if is_temporary else InterfaceError
            problems.append(kind(pin, f"cannot be used: {_reasons(matches)}"))
    return sorted(problems, key=lambda problem: isinstance(problem, InterfaceUnavailable))


def explain_loopback_only() -> str:
    """Return why a node without pins has fallen back to the loopback."""
    why = _why_unused(current_candidates())
    return f"no network interface leads to a LAN ({why}), so beacons reach only this machine's nodes"


def routable_addresses(pins: Sequence[str] = ()) -> tuple[list[str], list[str]]:
    """Return the addresses at which other hosts can reach this one, and the addresses that they probably cannot reach.

    The latter belong to containers, tunnels and the like. Link-local IPv6 addresses are left out, as they are useless
    without the name of an interface. IPv4 comes first.

    Args:
        pins: names or addresses of interfaces to choose from; empty for all.
    """
    preferred: list[str] = []
    others: list[str] = []
    for candidate in sorted(current_candidates(pins), key=lambda candidate: candidate.interface.family):
        row = candidate.interface
        is_usable = row.address and row.has(Flag.UP) and not row.is_link_local
        if not is_usable or not is_pinned(row, pins):
            continue
        if pins or candidate.role is Role.LAN:
            preferred.append(row.address)
        elif candidate.role is not Role.LOOPBACK:
            others.append(row.address)
    return preferred, others


def choose(
    interfaces: Iterable[Interface], pins: Sequence[str] = (), *, ipv6: bool | None = None
) -> list[Candidate]:
    """Decide for each address of each interface whether to use it, and why.

    Args:
        interfaces: all rows of a host.
        pins: names or addresses; empty for the default.
        ipv6: whether to use link-local IPv6; None: only on interfaces where IPv4 may not reach all neighbours.
    """
    rows = list(interfaces)
    roles = roles_of(rows)
    selected = [_on_link(pin, rows) for pin in pins]
    candidates = [_classify(row, roles[row.name], selected) for row in rows]
    return _with_ipv6(_without_duplicates(candidates), ipv6=ipv6)


def _on_link(pin: str, rows: Iterable[Interface]) -> str:
    """Return the pin to use for beacons: for a global IPv6 address, the link-local one of its interface."""
    if ":" in pin:
        names = [row.name for row in rows if row.address == pin and not row.is_link_local]
        for row in rows:
            if row.is_link_local and row.name in names:
                return f"{row.address}%{row.name}"
    return pin


def _without_duplicates(candidates: Sequence[Candidate]) -> list[Candidate]:
    """Keep one address per interface and network, as a second one would make each node appear twice."""
    covered = {row.index for row in _used_ipv4(candidates) if not _is_last_resort(row)}
    seen: set[object] = set()
    kept: list[Candidate] = []
    for candidate in candidates:
        row = candidate.interface
        if candidate.is_used and row.family == 4:
            if _is_last_resort(row) and row.index in covered and candidate.reason != _SELECTED:
                candidate = _unused(candidate, _SPARE)
            elif (row.index, row.network) in seen:
                candidate = _unused(candidate, _DUPLICATE)
            seen.add((row.index, row.network))
            covered.add(row.index)
        kept.append(candidate)
    return kept


def _is_last_resort(row: Interface) -> bool:
    """Whether an address may not identify this machine, so that it is used only if the interface has no other.

    A /32 often belongs to a service that moves between machines. A small part of 169.254.0.0/16 is not self-assigned,
    but internal: OpenShift gives all its nodes the same one.
    """
    is_internal = row.is_self_assigned and row.prefix_length > _SELF_ASSIGNED_PREFIX
    return is_internal or row.prefix_length == _HOST_PREFIX


def _with_ipv6(candidates: list[Candidate], *, ipv6: bool | None) -> list[Candidate]:
    """Exclude IPv6 if it is disabled, or not needed alongside IPv4."""
    if ipv6:
        return candidates
    has_ipv4 = {row.index for row in _used_ipv4(candidates) if _has_route_to_neighbours(row)}
    kept = []
    for candidate in candidates:
        if candidate.is_used and candidate.interface.family == 6:
            if ipv6 is False:
                candidate = _unused(candidate, "is disabled")
            elif candidate.interface.index in has_ipv4:
                candidate = _unused(candidate, _NOT_NEEDED)
        kept.append(candidate)
    return kept


def _has_route_to_neighbours(row: Interface) -> bool:
    """A /32 has no route of its own, and the system routes 169.254.0.0/16 through only one of its interfaces."""
    return row.prefix_length < _HOST_PREFIX and not row.is_self_assigned


def _used_ipv4(candidates: Iterable[Candidate]) -> list[Interface]:
    return [one.interface for one in candidates if one.is_used and one.interface.family == 4]


def _unused(candidate: Candidate, reason: str) -> Candidate:
    return Candidate(candidate.interface, is_used=False, reason=reason, role=candidate.role)


def _classify(interface: Interface, role: Role, pins: Sequence[str]) -> Candidate:
    """Decide whether to use one row, and give the reason."""
    if pins:
        problem = _why_unusable(interface) if is_pinned(interface, pins) else "was not selected"
        return Candidate(interface, not problem, problem or _SELECTED, role)
    if problem := _why_unusable(interface) or role.value or _why_no_beacons(interface):
        return Candidate(interface, is_used=False, reason=problem, role=role)
    can_broadcast = interface.has(Flag.BROADCAST) and interface.broadcast
    reason = "is up and can broadcast" if can_broadcast else "is up and can multicast"
    return Candidate(interface, is_used=True, reason=reason, role=role)


def _why_unusable(interface: Interface) -> str:
    """Return why the interface can never be used, even if selected, or an empty string."""
    if not interface.has(Flag.UP):
        return _DOWN
    if interface.part_of in _AGGREGATES:
        return f"is part of {_AGGREGATES[interface.part_of]}"
    if not interface.address:
        return _NO_ADDRESS
    if interface.family == 6:
        return _why_unusable_ipv6(interface)
    return ""


def _why_unusable_ipv6(interface: Interface) -> str:
    if not interface.is_link_local:
        return "is not needed: beacons use the link-local address"
    return "" if interface.has(Flag.MULTICAST) else MUTE


def _why_no_beacons(interface: Interface) -> str:
    """Return why beacons would not reach a LAN through an interface, or an empty string."""
    if interface.has(Flag.SLAVE):
        return "is part of a bond"
    if interface.family == 6:
        return ""
    if interface.has(Flag.POINT_TO_POINT) or not interface.has(Flag.BROADCAST):
        return "cannot broadcast (a point-to-point link)"
    if interface.has(Flag.MULTICAST) or interface.broadcast:
        return ""
    return f"cannot broadcast (its network is a /{interface.prefix_length}) or multicast"


def is_pinned(interface: Interface, pins: Sequence[str]) -> bool:
    """Whether a pin selects this interface."""
    return not pins or any(_is_named(interface, pin) for pin in pins)


def _is_named(interface: Interface, pin: str) -> bool:
    address = interface.address
    name = interface.name
    names = (name, interface.label, address, f"{address}%{name}", f"{address}%{interface.index}")
    return pin in names and pin != ""


def _describe_all(candidates: Iterable[Candidate]) -> str:
    """Return the names of the interfaces, each with its addresses."""
    addresses: dict[str, list[str]] = {}
    for candidate in _guests_last(candidates):
        found = addresses.setdefault(candidate.interface.name, [])
        if candidate.interface.address:
            found.append(candidate.interface.address)
    descriptions = [f"{name} ({' '.join(found) or 'no address'})" for name, found in addresses.items()]
    return _listed(descriptions) or "none"


def _reasons(candidates: Iterable[Candidate]) -> str:
    """Return one reason per interface; IPv4 rows take precedence over IPv6 ones."""
    reasons: dict[str, str] = {}
    for candidate in _guests_last(candidates):
        name = candidate.interface.name
        if name not in reasons or candidate.interface.family == 4:
            reasons[name] = candidate.reason
    return _listed([f"{name} {reason}" for name, reason in reasons.items()])


def _why_unused(candidates: Iterable[Candidate]) -> str:
    others = (candidate for candidate in candidates if candidate.role is not Role.LOOPBACK)
    return _reasons(others) or "this host has none"


def _guests_last(candidates: Iterable[Candidate]) -> list[Candidate]:
    return sorted(candidates, key=lambda candidate: candidate.role is Role.INNER)


def _listed(items: list[str]) -> str:
    if len(items) > _MAX_NAMED:
        items = [*items[:_MAX_NAMED], f"and {len(items) - _MAX_NAMED} more"]
    return ", ".join(items)
