import pytest

from covey.discovery.reach import address_towards, own_address
from covey.errors import EndpointError
from covey.system.interface_record import Flag, Interface


async def test_the_source_address_towards_the_loopback_is_the_loopback() -> None:
    assert await address_towards("tcp://127.0.0.1:5670") == "127.0.0.1"


async def test_without_a_route_our_own_address_is_used(loopback: str) -> None:
    assert own_address() == "127.0.0.1"
    assert await address_towards("tcp://203.0.113.1:5670") == "127.0.0.1"


async def test_an_invalid_endpoint_is_a_usage_error() -> None:
    with pytest.raises(EndpointError):
        await address_towards("nonsense")


LAN, BRIDGE, SECOND_BRIDGE, TUNNEL = "10.1.0.5", "172.17.0.1", "172.18.0.1", "10.8.0.1"


@pytest.fixture
def machine(monkeypatch):
    """Return a function that sets the interfaces. Each target then stands for the source address towards it."""

    def set_interfaces(**addresses):
        rows = [Interface(name, 2, Flag.UP, 1, 4, address, 24) for name, address in addresses.items()]
        monkeypatch.setattr("covey.discovery.interfaces.list_interfaces", lambda: rows)

    monkeypatch.setattr("covey.discovery.reach.source_towards", lambda source: source)
    return set_interfaces


@pytest.mark.parametrize("role", ["towards", "clients"])
@pytest.mark.parametrize(
    ("sources", "expected"), [([BRIDGE, LAN], LAN), ([BRIDGE, TUNNEL], TUNNEL), ([TUNNEL, LAN], TUNNEL)]
)
def test_a_bridge_for_containers_is_the_last_choice(machine, role, sources, expected):
    machine(eth0=LAN, docker0=BRIDGE, tun0=TUNNEL)
    assert own_address(**{role: sources}) == expected


def test_a_seed_keeps_its_address_when_its_own_container_joins(machine):
    machine(eth0=LAN, docker0=BRIDGE)
    assert own_address() == own_address(clients=[BRIDGE]) == LAN


def test_a_seed_without_a_network_announces_the_bridge_of_its_client(machine):
    machine(docker0=BRIDGE, docker1=SECOND_BRIDGE)
    assert own_address(clients=[SECOND_BRIDGE]) == SECOND_BRIDGE


def test_a_node_whose_only_seed_is_in_its_own_container_announces_the_bridge(machine):
    machine(wlan0=LAN, docker0=BRIDGE)
    assert own_address(towards=[BRIDGE, ""]) == BRIDGE
    assert own_address(towards=[BRIDGE], clients=[LAN]) == LAN
