"""The state of a port while its node's addresses change."""

from __future__ import annotations

from types import SimpleNamespace
from uuid import uuid4

import pytest

from covey.mesh.catalog.choice import MeshRoute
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
