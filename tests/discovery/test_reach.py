from __future__ import annotations

import pytest

from covey.discovery.reach import address_towards, own_address
from covey.errors import EndpointError
from covey.system.interface import Flag, Interface


async def test_the_source_address_towards_the_loopback_is_the_loopback() -> None:
    assert await address_towards("tcp://127.0.0.1:5670") == "127.0.0.1"


async def test_without_a_route_our_own_address_is_used(loopback: str) -> None:
    assert own_address() == "127.0.0.1"
    assert await address_towards("tcp://203.0.113.1:5670") == "127.0.0.1"


async def test_an_invalid_endpoint_is_a_usage_error() -> None:
    with pytest.raises(EndpointError):
        await address_towards("nonsense")


@pytest.mark.parametrize(
    ("sources", "expected"),
    [
        (["172.17.0.1", "10.1.0.5"], "10.1.0.5"),
        (["172.17.0.1", "10.8.0.1"], "10.8.0.1"),
        (["10.8.0.1", "10.1.0.5"], "10.8.0.1"),
        (["172.17.0.1", ""], "172.17.0.1"),
    ],
)
def test_a_bridge_for_containers_is_the_last_choice(monkeypatch, sources, expected):
    addresses = {"eth0": "10.1.0.5", "docker0": "172.17.0.1", "tun0": "10.8.0.1"}
    rows = [Interface(name, 2, Flag.UP, 1, 4, address, 24) for name, address in addresses.items()]
    for module in ("covey.system.interfaces", "covey.discovery.interfaces"):
        monkeypatch.setattr(f"{module}.list_interfaces", lambda: rows)
    monkeypatch.setattr("covey.discovery.reach.source_towards", lambda source: source)
    assert own_address(towards=sources) == expected
