"""The state of a port while its node's addresses change."""

from types import SimpleNamespace
from uuid import uuid4

import pytest

from covey.mesh.catalog.choice import BEHIND_NAT, CHECKING, MeshRoute
from covey.mesh.catalog.entries import NodeEntries
from covey.mesh.catalog.machine import Networks
from covey.mesh.catalog.wire import Details
from covey.mesh.peer import Peer
from covey.security.trust.permissions import UNRESTRICTED

VPN = "100.64.0.2"
IN_VPN = MeshRoute(VPN, 26700, is_heard=True)
RELAYED = MeshRoute("192.168.1.2")


@pytest.mark.parametrize(
    ("remaining", "expected"),
    [
        (["192.168.1.2/24"], (VPN, "down")),
        (["192.168.1.2/24", "2001:db8::2/64"], (VPN, "down")),
        (["10.20.0.2/24"], ("10.20.0.2", "hidden")),
    ],
)
def test_a_port_is_down_without_its_vpn_unless_its_machine_has_moved(remaining, expected):
    entries = NodeEntries(SimpleNamespace(answers=lambda *_, **__: False, retain=lambda *_: None))
    peer = Peer(uuid4(), "db1", "", {}, frozenset(), services=frozenset({"port://web 8080 up"}))

    def listed(route, addresses):
        entries.route = route
        entries.details = Details("db1", "1", tuple(addresses))
        (port,) = entries.instances(peer, "db1", UNRESTRICTED, (), Networks())
        return port.address, port.state

    both = ["192.168.1.2/24", f"{VPN}/32"]
    assert listed(IN_VPN, both) == (VPN, "up")
    assert listed(RELAYED, remaining) == expected
    assert listed(RELAYED, remaining) == expected
    assert listed(IN_VPN, both) == (VPN, "up")


@pytest.mark.parametrize(
    ("before", "remaining", "verdict", "reason"),
    [
        (IN_VPN, "192.168.1.2", False, f"its machine no longer has {VPN}"),
        # The machine never had its public address, which a cloud translates.
        (MeshRoute("203.0.113.2", 26700, is_heard=True), "192.168.1.2", False, BEHIND_NAT),
        # Queries wait for a probe only while the reason says that one is under way.
        (IN_VPN, "2a00::2", None, CHECKING),
    ],
)
def test_a_lost_address_does_not_replace_another_reason(before, remaining, verdict, reason):
    paths = SimpleNamespace(answers=lambda *_, **__: True, retain=lambda *_: None)
    entries = NodeEntries(paths)
    peer = Peer(uuid4(), "db1", "", {}, frozenset(), services=frozenset({"port://web 8080 up"}))
    entries.route = before
    entries.details = Details("db1", "1", ("192.168.1.2/24", f"{VPN}/32"))
    entries.instances(peer, "db1", UNRESTRICTED, (), Networks())

    paths.answers = lambda *_, **__: verdict
    entries.route = RELAYED
    entries.details = Details("db1", "1", (f"{remaining}/24",))
    (port,) = entries.instances(peer, "db1", UNRESTRICTED, (), Networks())
    assert (port.state, port.reason) == ("down", reason)
