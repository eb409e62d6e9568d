"""Derives the catalog's entries for one node from what it announces, and from how this machine reaches it."""

from collections.abc import Collection, Iterator
from functools import lru_cache, partial

from msgspec.structs import replace

from covey.endpoint import parse_tcp
from covey.errors import EndpointError
from covey.security.trust.permissions import Action, Permissions
from covey.system.interface_lookup import is_local_address
from covey.system.sockets import CONNECTS_UNNOTICED

from ..headers import HEADER_HOST, SEALED_GROUP_PREFIX
from ..members.interface import PeerPath
from ..peer import Liveness, Peer
from . import wire
from .choice import BEHIND_NAT, CHECKING, Choice, MeshRoute, choose, choose_given
from .instance import Instance, State
from .machine import Networks
from .paths import Paths, Target

_INTERNAL_GROUPS = ("$covey/", SEALED_GROUP_PREFIX)
_MAX_PROBED_PORTS = 6 if CONNECTS_UNNOTICED else 2
"""Maximum number of offered ports that a probe of one address tries. It is lower on systems where the listening
programs notice a probe."""
_MAX_MACHINE_ID = 32
"""Characters that are kept of the id that a node states for its machine."""
_NO_DETAILS = wire.PortDetails()
_ALL_HOSTS = -1
"""The bit mask that selects every address of a node."""

_decode = lru_cache(maxsize=4096)(wire.decode)


def route_to(path: PeerPath, networks: Networks) -> MeshRoute:
    """Return how the mesh reaches a peer."""
    host, seen, port = _parse(path.endpoint)
    if not path.is_indirect:
        if seen:
            is_local = wire.is_loopback(seen) or networks.has(seen)
        else:
            is_local = bool(host) and is_local_address(host)
        link_local = host if host.startswith("fe80:") and not is_local else ""
        return MeshRoute(
            seen, port, is_heard=True, is_on_link=path.is_on_link, is_local=is_local, link_local=link_local
        )
    # The node counts as heard if its datagrams come from its own address, as they do through a firewall that blocks
    # only connections. Behind NAT, they come from the router's address.
    return MeshRoute(seen, 0, is_heard=path.datagram_host == host, is_on_link=path.is_on_link)


@lru_cache(maxsize=4096)
def _parse(endpoint: str) -> tuple[str, str, int]:
    """Return an endpoint's host, that host again if other programs can use it (else ""), and the port."""
    try:
        address = parse_tcp(endpoint, for_bind=False)
    except EndpointError:  # The endpoint is not TCP, so only TIPC reaches the peer.
        return "", "", 0
    return address.host, wire.host_address(address.host), address.port


def tags_of(peer: Peer, permissions: Permissions) -> tuple[str, ...]:
    """Return the groups of a node that count as tags. Permission to listen to a group is not enough."""
    printable = (group for group in peer.groups if group.isprintable())
    groups = (group for group in printable if not group.startswith(_INTERNAL_GROUPS))
    return tuple(sorted(filter(permissions.may_shout_to, groups)))


class NodeEntries:
    """Derives the catalog's entries for one node, and remembers which of its addresses have worked.

    Attributes:
        route: how the mesh reached the node at the last update.
        details: what it stated then; None until valid details have arrived. Without them, it has no entries.
    """

    def __init__(self, paths: Paths) -> None:
        self.route = MeshRoute()
        self.details: wire.Details | None = None
        self._paths = paths
        self._text = ""
        self._heard_at = ""
        """The address from which the node's packets came at the last update; empty if none did."""
        self._once_used: set[str] = set()
        """Addresses that have worked. If they stop answering, their ports are down, not hidden."""
        self._listed_at: dict[tuple[str, str, int], str] = {}
        """For each port, the address under which it was listed at the last update."""
        self._addresses_when_usable: tuple[str, ...] = ()
        """The node's stated addresses at the last update in which this machine could use one of them."""

    def read_details(self, text: str) -> None:
        """Set `details` from their encoded form."""
        if text != self._text:
            self.details = wire.decode_details(text)
            self._text = text

    @property
    def maintenance(self) -> str:
        """Why the node is in maintenance; empty if it is not."""
        return wire.printable_reason(self.details.maintenance) if self.details else ""

    def instances(
        self, peer: Peer, machine: str, permissions: Permissions, tags: Collection[str], networks: Networks
    ) -> list[Instance]:
        """Return the machine of the node, if it represents one, and its ports."""
        offers = []
        for service in peer.services:
            offered = _decode(service)
            if offered is None:
                continue  # The service is not an offered port.
            if permissions.allow(Action.OFFER, service):
                offers.append((service, offered))
        if HEADER_HOST in peer.headers:
            # A machine is listed like a port, with the empty name and port 0.
            offers.append(("", wire.OfferedPort("", 0, is_up=True)))

        live_state: State = "up" if peer.liveness is Liveness.ALIVE else "silent"
        shared_tags = tuple(sorted(tags))
        machine_id = self.details.id[:_MAX_MACHINE_ID] if self.details else ""
        instances = []
        used = set[str]()
        listed_at = {}
        for offered, extra, hosts, choice in self._choose_all(peer, offers, networks):
            # Start with the state that the node reports. Reachability from this machine may change it below.
            state: State
            if extra.failed:
                state = "lost"
            elif extra.maintenance:
                state = "maintenance"
            elif offered.is_up:
                state = live_state
            else:
                state = "down"
            reason = "" if offered.is_up else wire.printable_reason(extra.why)
            if state == "maintenance":
                reason = self.maintenance
            elif not offered.port:
                # The machine stays up, because whoever works on it needs its name in DNS and in Ansible.
                reason = wire.maintenance_text(self.maintenance)

            # Without a usable address, the port is hidden. If an address has worked before or could not be tested, the
            # port stays listed as down.
            key = offered.name, offered.address, offered.port
            addresses = choice.addresses
            if addresses and self.details is not None and not offered.address:
                self._addresses_when_usable = self.details.addresses
            if not addresses:
                addresses = tuple(host for host in hosts if host in self._once_used)[:1]
                lost = () if addresses else self._lost_address(key)
                addresses = addresses or lost
                # If a firewall blocks the mailbox, only a port that is up can be probed.
                can_be_probed = offered.is_up or self.route.port
                is_conclusive = can_be_probed or choice.reason == BEHIND_NAT
                if is_conclusive and not addresses:
                    state = "hidden"
                    reason = choice.reason
                elif state == "up":
                    state = "down"
                    reason = self._why_lost(lost[0], choice) if lost else choice.reason
            used.update(addresses)
            if addresses and offered.port:
                listed_at[key] = addresses[0]
            if state == "hidden":
                addresses = choice.link_local
            elif state == "down":
                addresses += choice.link_local  # The lost address stays first, because monitoring uses it.

            own_tags = list(filter(permissions.may_shout_to, offered.tags))
            all_tags = tuple(sorted({*tags, *own_tags})) if own_tags else shared_tags
            instance = Instance(
                name=offered.name,
                machine=machine,
                address=addresses[0] if addresses else hosts[0],
                port=offered.port,
                state=state,
                tags=all_tags,
                node=peer.uuid,
                addresses=addresses,
                reason=reason,
                machine_id=machine_id,
                timed_out=extra.timed_out and state == "down" and bool(choice.addresses),
            )
            instances.append(instance)
        self._once_used = used
        self._listed_at = listed_at
        return instances

    def _lost_address(self, key: tuple[str, str, int]) -> tuple[str, ...]:
        """Return the last address of a port if its machine has lost that address, but has not moved elsewhere.

        A machine stays in the mesh by its link-local address when its DHCP lease ends, and through its seed when its
        VPN stops. If its ports were hidden, monitoring would drop them without an alert.
        """
        former = self._listed_at.get(key)
        if former is None or self.details is None or former in self.details.hosts:
            return ()
        # IPv6 addresses are renewed every day, so only a new IPv4 address shows another network.
        gained = set(self.details.addresses).difference(self._addresses_when_usable)
        has_moved = not self.route.is_on_link and any(":" not in address for address in gained)
        return () if has_moved else (former,)

    def _why_lost(self, former: str, choice: Choice) -> str:
        """Return why a port is down whose last address is not among those that its node states."""
        # Report a lost address only if the node once stated it; a machine in a cloud never had its public address. Keep
        # the reason `CHECKING`, because queries wait while they see it.
        was_stated = any(address.startswith(f"{former}/") for address in self._addresses_when_usable)
        if was_stated and choice.reason != CHECKING:
            return f"its machine no longer has {former}"
        return choice.reason

    def _choose_all(
        self, peer: Peer, offers: list[tuple[str, wire.OfferedPort]], networks: Networks
    ) -> Iterator[tuple[wire.OfferedPort, wire.PortDetails, tuple[str, ...], Choice]]:
        """Yield each offer with its details, its addresses, and the choice among them."""
        details = self.details
        route = self.route
        if details is None:
            return

        # Ports at the same addresses share one choice, and with it the probes.
        hosts = details.hosts
        by_place: dict[int | str, list[tuple[wire.OfferedPort, wire.PortDetails]]] = {}
        for service, offered in offers:
            extra = details.ports.get(wire.port_key(service), _NO_DETAILS) if details.ports else _NO_DETAILS
            # A place is a bit mask of the node's addresses, or an address that the user has given.
            place = extra.at or offered.address or _ALL_HOSTS
            by_place.setdefault(place, []).append((offered, extra))
        places = {place: _hosts_at(place, hosts) for place in by_place}
        probed = set[Target]()

        def answers(host: str, *, is_given: bool) -> bool | None:
            probed.add(host)
            ports = set[int]()
            for place, group in by_place.items():
                if host in places[place]:
                    ports.update(offered.port for offered, _ in group if offered.is_up and offered.port)
            # An address that the user gave may belong to another device, so the node's mailbox is not probed there.
            mailbox_port = 0 if is_given else route.port
            probed_ports = sorted(ports)[:_MAX_PROBED_PORTS]
            was_in_use = host == self._heard_at and host in hosts
            return self._paths.answers(peer.uuid, host, mailbox_port, probed_ports, was_in_use=was_in_use)

        def answers_on_link(offered: wire.OfferedPort) -> bool:
            # Each port is probed, because the node has not checked it at this address.
            is_own_open_port = offered.is_up and offered.port and not offered.address
            if not (route.link_local and is_own_open_port):
                return False
            target = route.link_local, offered.port
            probed.add(target)
            return bool(self._paths.answers(peer.uuid, target, 0, [offered.port], was_in_use=False))

        for place, group in by_place.items():
            if isinstance(place, str) and place not in hosts:
                choice = choose_given(place, details, route, partial(answers, is_given=True))
            else:
                choice = choose(places[place], details, route, networks, partial(answers, is_given=False))
            for offered, extra in group:
                is_only_on_link = not choice.addresses and answers_on_link(offered)
                link_local = (route.link_local,) if is_only_on_link else ()
                yield offered, extra, places[place], replace(choice, link_local=link_local)
        self._paths.retain(peer.uuid, probed)
        self._heard_at = route.seen if route.is_heard else ""


def _hosts_at(place: int | str, hosts: tuple[str, ...]) -> tuple[str, ...]:
    """Return the given address, or those that a bit mask selects; all if it selects none."""
    if isinstance(place, str):
        return (place,)
    selected = tuple(host for bit, host in enumerate(hosts) if place & (1 << bit))
    return selected or hosts
