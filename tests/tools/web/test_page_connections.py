"""Requests that the status page answers, and those that it refuses."""

import socket

import aiohttp
import pytest

from covey.endpoint import TcpAddress
from covey.tools.web.server import StatusPage
from covey.tools.web.status import Status
from tests.tools.fakes import FakeNode, peer

PATHS = ("", "status.json", "metrics", "page.js", "changes")
HERE = ("localhost", "localhost:8670", "127.0.0.1", "[::1]:8670")
MACHINE = (
    "10.0.0.7:8670",
    "[fe80::7]",
    "kitchen",
    "kitchen.local:8670",
    "covey.lab.svc.cluster.local",
    "KITCHEN.lab.example.",
)
ELSEWHERE = (
    "rebound.example",
    "kitchen.evil.example:8670",
    "local.example",
    "10.0.0.7.evil.example",
    "a:b:c",
    "",
)


async def statuses(place: str, path: str = "status.json", **headers: str) -> int:
    node = FakeNode([peer()])
    async with (
        StatusPage(
            node,
            Status(node, "secret", ()),
            TcpAddress(place, 0),
            origins=["https://dash.example/"],
            host_names=["Kitchen.fritz.box"],
        ) as url,
        aiohttp.ClientSession() as client,
        client.get(
            url + path, headers={name.replace("_", "-"): value for name, value in headers.items()}
        ) as answer,
    ):
        text = await answer.text() if answer.status != 200 else ""
        assert "thermo" not in text
        return answer.status


@pytest.mark.parametrize(("place", "names"), [("127.0.0.1", HERE), ("0.0.0.0", (*HERE, *MACHINE))])
async def test_programs_and_people_use_names_of_the_machine(
    place: str, names: tuple[str, ...], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(socket, "getfqdn", lambda: "kitchen.lab.example")
    assert {name: await statuses(place, Host=name) for name in names} == dict.fromkeys(names, 200)


@pytest.mark.parametrize(("place", "names"), [("127.0.0.1", (*MACHINE, *ELSEWHERE)), ("0.0.0.0", ELSEWHERE)])
async def test_no_other_site_can_give_it_a_name(place: str, names: tuple[str, ...]) -> None:
    assert {name: await statuses(place, Host=name) for name in names} == dict.fromkeys(names, 403)


@pytest.mark.parametrize("place", ["127.0.0.1", "0.0.0.0"])
@pytest.mark.parametrize("path", PATHS)
async def test_pages_of_other_sites_get_nothing(place: str, path: str) -> None:
    for headers in (
        {"Sec_Fetch_Site": "cross-site"},
        {"Sec_Fetch_Site": "same-site"},
        {"Origin": "https://evil.example"},
        {"Origin": "null"},
        {"Sec_Fetch_Site": "cross-site", "Sec_Fetch_Mode": "navigate", "Sec_Fetch_Dest": "iframe"},
    ):
        assert await statuses(place, path, **headers) == 403, headers


async def test_pages_of_a_site_that_the_owner_allows_are_answered() -> None:
    asked = {"Sec_Fetch_Site": "cross-site", "Origin": "https://dash.example"}
    assert await statuses("127.0.0.1", **asked) == 200
    assert await statuses("127.0.0.1", **asked | {"Origin": "https://dash.example.org"}) == 403
    assert await statuses("127.0.0.1", **asked, Host="rebound.example") == 403


async def test_a_link_from_another_site_opens_the_page() -> None:
    followed = {"Sec_Fetch_Site": "cross-site", "Sec_Fetch_Mode": "navigate", "Sec_Fetch_Dest": "document"}
    assert await statuses("127.0.0.1", "", **followed) == 200
    assert await statuses("127.0.0.1", "changes", **followed) == 403


@pytest.mark.parametrize("place", ["127.0.0.1", "0.0.0.0"])
async def test_an_allowed_host_name_is_accepted(place: str) -> None:
    assert await statuses(place, Host="kitchen.fritz.box:8670") == 200
    assert await statuses(place, Host="cellar.fritz.box:8670") == 403
