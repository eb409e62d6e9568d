"""The HTTP endpoints for a node's status."""

import re
import socket
from collections.abc import AsyncIterator
from importlib.metadata import requires
from uuid import UUID

import aiohttp
import pytest
from msgspec.structs import replace
from prometheus_client.parser import text_string_to_metric_families

from covey.endpoint import TcpAddress
from covey.errors import EndpointError
from covey.mesh.events import Entered, Exited, Whisper
from covey.mesh.statistics import NodeStatistics
from covey.tools.listening import where_to_serve
from covey.tools.web.metrics import COUNTERS
from covey.tools.web.server import StatusPage
from covey.tools.web.status import Status
from tests.tools.catalog.fakes import instance
from tests.tools.cli import run_covey
from tests.tools.fakes import FakeNode, peer

REFUSALS = {("handshake", "10.0.0.9", 'a "quoted"\nreason'): 3}


class Node(FakeNode):
    """A node that has refused a peer."""

    def statistics(self) -> NodeStatistics:
        return replace(super().statistics(), refusals=REFUSALS, certificate_ends=1_800_000_000)


@pytest.fixture
def made() -> StatusPage:
    events = (Entered(peer()), Whisper(peer(), (b"between us",)), Exited(peer(), "goodbye"))
    node = Node([peer(), peer("thermo-2", 2)], events, dropped=7)
    states = "up", "silent", "down", "lost", "hidden", "maintenance"
    node.offered = [instance(state, "10.0.0.1", 80, state=state) for state in states]
    node.offered += [instance("two", "10.0.0.7", 80, state="down"), instance("two", "10.0.0.8", 80)]
    return StatusPage(node, Status(node, "secret", ()), TcpAddress("127.0.0.1", 0))


@pytest.fixture
async def page(made: StatusPage) -> AsyncIterator[str]:
    async with made as url:
        yield url


async def get(url: str, **headers: str) -> tuple[int, str]:
    async with aiohttp.ClientSession() as client, client.get(url, headers=headers) as answer:
        return answer.status, await answer.text()


async def test_metrics_are_in_prometheus_format(page: str) -> None:
    status, text = await get(page + "metrics")
    assert status == 200
    samples = {
        (sample.name, *sample.labels.values()): sample.value
        for family in text_string_to_metric_families(text)
        for sample in family.samples
    }
    assert samples["covey_node_info", "lab", "me", str(UUID(int=99))] == 1
    assert samples["covey_peers", "alive"] == 2
    assert samples["covey_certificate_ends_timestamp_seconds",] == 1_800_000_000
    assert samples["covey_publish_dropped_total",] == 7
    assert samples["covey_refusals_total", "handshake", 'a "quoted"\nreason', "10.0.0.9"] == 3


async def test_each_port_has_one_series_unless_it_is_hidden(page: str) -> None:
    _, text = await get(page + "metrics")
    series = re.findall(r'^covey_port_up{machine="attic",name="(\w+)",port="80"} (\d)', text, re.M)
    assert dict(series) == {
        "up": "1",
        "silent": "1",
        "maintenance": "1",
        "down": "0",
        "lost": "0",
        "two": "0",
    }


def test_every_counter_of_a_node_is_exported() -> None:
    others = {"peers", "offences", "refusals", "certificate_ends", "certificate_renewal", "members_heard"}
    others.add("multicast_subscribers")
    assert set(COUNTERS) == set(NodeStatistics.__annotations__) - others


async def test_json_lists_peers_and_events_but_no_payloads(page: str) -> None:
    async with aiohttp.ClientSession() as client, client.get(page + "status.json") as answer:
        status = await answer.json()
    assert [row["name"] for row in status["peers"]] == ["thermo-1", "thermo-2"]
    assert status["node"]["trust"] == "secret"
    assert [event["event"] for event in status["events"]] == ["exited", "entered"]
    assert {row["name"] for row in status["interfaces"]} >= {"lo"}


async def test_every_asset_of_the_page_is_served(page: str) -> None:
    _, text = await get(page)
    for name in re.findall(r'(?:src|href)="([^":]+)"', text):
        assert (await get(page + name))[0] == 200, name


@pytest.mark.parametrize(
    ("place", "address"),
    [
        ("8670", TcpAddress("127.0.0.1", 8670)),
        ("*:8670", TcpAddress("*", 8670)),
        ("[::1]:0", TcpAddress("::1", 0)),
    ],
)
def test_the_default_address_is_local(place: str, address: TcpAddress) -> None:
    assert where_to_serve(place) == address


@pytest.mark.parametrize("place", ["", "port", "1:2:3:x", "99999"])
def test_an_invalid_address_is_an_error(place: str) -> None:
    with pytest.raises(EndpointError):
        where_to_serve(place)


@pytest.mark.integration
def test_a_port_in_use_is_reported_in_one_line(loopback: str) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = str(taken.getsockname()[1])
        result = run_covey("agent", "--interface", loopback, "--mesh", "taken", "--http", port)
    assert result.returncode == 2
    assert port in result.stderr.splitlines()[-1]
    assert "Traceback" not in result.stderr


@pytest.mark.integration
def test_values_without_a_page_are_a_usage_error() -> None:
    result = run_covey("agent", "--show-values")
    assert result.returncode == 2
    assert "--http" in result.stderr


def test_the_server_is_an_optional_extra() -> None:
    extra = [
        requirement for requirement in requires("covey") or () if re.search("extra == .agent.", requirement)
    ]
    assert {re.split(r"[^a-z-]", requirement)[0] for requirement in extra} == {
        "aiohttp",
        "dnspython",
        "prometheus-client",
    }
