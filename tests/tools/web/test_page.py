"""The status page in a real browser."""

import asyncio
import json
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any
from uuid import UUID

import pytest
from msgspec.structs import replace

from covey.endpoint import TcpAddress
from covey.mesh import Node
from covey.mesh.events import Entered, Evasive, Exited
from covey.mesh.headers import HEADER_PROGRAM
from covey.mesh.peer import Liveness, Peer
from covey.security.secret import Secret
from covey.tools.web.page_token import PageToken
from covey.tools.web.server import StatusPage
from covey.tools.web.status import Status
from covey.tools.web.updates import PageUpdates
from tests.conftest import missing
from tests.tools.catalog.fakes import instance
from tests.tools.fakes import peer
from tests.tools.web.browser import Browser, Page, running_chromium
from tests.tools.web.fakes import WatchingNode, fake_mesh, published

pytestmark = [pytest.mark.interop, pytest.mark.xdist_group("chromium")]
AXE = Path(__file__).parents[3] / "build/js/node_modules/axe-core/axe.min.js"
FIND_FAULTS = """
    axe.run({resultTypes: ["violations"]}).then(({violations}) =>
        violations.map(({id, nodes: [{html, failureSummary}]}) => [id, html.slice(0, 300), failureSummary]))
"""
OVERLAPPING = """
    ((boxes) => boxes.filter((a, at) => boxes.slice(at + 1).some((b) =>
        a.left < b.right - 1 && b.left < a.right - 1 && a.top < b.bottom - 1 && b.top < a.bottom - 1)).length)(
        [...document.querySelectorAll(".map .node")].map((one) => one.getBoundingClientRect()))
"""
TOO_WIDE = """
    [document.documentElement, document.querySelector("#detail")]
        .filter((one) => one.scrollWidth > one.clientWidth).map((one) => one.outerHTML.slice(0, 300))
"""
WILD = (
    "<img src=x>",
    "\u202egnp.exe",
    "\x1b[2J\n\t",
    "\u0645\u0631\u062d\u0628\u0627",
    "w" * 10_000,
    "a b" * 3000,
)
ROWS = "[...document.querySelectorAll('tbody tr')].map((row) => row.innerText.trim().replace(/\\s+/g, ' '))"
CUT_OFF = """
    [...document.querySelectorAll("td")].filter((one) => one.scrollWidth > one.clientWidth).map((one) => one.innerText)
"""
NOTHING = "\u2013"
WIDTHS = (390, 820, 1440)
VIEWS = ("map", "topics", "nodes", "services", "offers", "events", "refusals", "interfaces")


@pytest.fixture(scope="module")
def devtools_port() -> Iterator[int]:
    """The tests can share one Chromium, because the page stores nothing beyond its tab."""
    with running_chromium() as port:
        yield port


@pytest.fixture
async def browser(devtools_port: int) -> AsyncIterator[Browser]:
    async with Browser(devtools_port) as tabs:
        yield tabs


def serve(node: Any, *, show_values: bool = True, port: int = 0, **options: Any) -> StatusPage:
    return StatusPage(
        node, Status(node, "secret", ()), TcpAddress("127.0.0.1", port), show_values=show_values, **options
    )


async def text(page: Page, selector: str) -> str:
    return str(await page.run(f"document.querySelector({selector!r}).innerText"))


async def shows(page: Page, selector: str, words: str) -> None:
    await page.until(f"document.querySelector({selector!r})?.innerText.includes({json.dumps(words)})")


async def open_row(page: Page, name: str) -> None:
    button = f"[...document.querySelectorAll('td button')].find((one) => one.innerText == {name!r})"
    await page.until(f"Boolean({button})")
    await page.run(f"{button}.click()")


@pytest.mark.parametrize(("nodes", "machines"), [(5, 3), (60, 1), (200, 10)])
async def test_the_map_has_room_for_every_node(browser: Browser, nodes: int, machines: int) -> None:
    async with serve(fake_mesh(nodes, 200, machines)) as url:
        page = await browser.open(url)
        for width in WIDTHS:
            await page.resize(width)
            await page.until(f"document.querySelectorAll('.map .node').length == {nodes + 1}")
            assert await page.run("document.documentElement.scrollWidth") <= width
            assert await page.run(OVERLAPPING) == 0


@pytest.mark.slow
async def test_every_view_is_accessible_and_fits_every_width(browser: Browser) -> None:
    if not await asyncio.to_thread(AXE.exists):
        missing("no axe-core in build/js")
    async with serve(fake_mesh(60, 40)) as url:
        page = await browser.open(url)
        await page.until("document.querySelector('.map .node')")
        await page.run(await asyncio.to_thread(AXE.read_text))
        for scheme, width in zip(("light", "dark", "light"), WIDTHS, strict=True):
            await page.resize(width)
            await page.prefer(prefers_color_scheme=scheme, prefers_reduced_motion="reduce")
            for view in VIEWS:
                await page.run(f"location.hash = {view!r}")
                await page.until(
                    f"document.querySelector('[aria-current]').innerText.toLowerCase().includes({view!r})"
                )
                assert await page.run("document.documentElement.scrollWidth") <= width, (view, width)
                assert await page.run(FIND_FAULTS) == [], (view, width)
        await page.run("location.hash = 'map'")
        await page.run("document.querySelector('.trouble.silent').click()")
        await page.until("document.querySelector('.pointing')")
        assert await page.run(FIND_FAULTS) == []
        await page.press("Escape")
        await page.press("/")
        await page.press("7")
        await page.until("document.querySelector('.searching')")
        assert await page.run(FIND_FAULTS) == []
        assert page.errors == []
        assert all(request.startswith((url, "data:")) for request in page.requests)


# With 13 fully connected nodes, the page draws only the busiest links.
@pytest.mark.parametrize("count", [3, 13])
async def test_a_new_busy_link_is_drawn_by_the_next_updates(
    browser: Browser, monkeypatch: pytest.MonkeyPatch, count: int
) -> None:
    updates = 0
    notify = PageUpdates._notify_pages

    def count_update(page_updates: PageUpdates) -> None:
        nonlocal updates
        updates += 1
        notify(page_updates)

    monkeypatch.setattr(PageUpdates, "_notify_pages", count_update)
    peers = [Peer(UUID(int=at), f"node-{at}", f"tcp://10.0.0.{at}:1") for at in range(1, count + 3)]
    *talking, sender, receiver = peers
    topics = [published(node.name, node, "x", *talking[at + 1 :]) for at, node in enumerate(talking)]
    node = WatchingNode(peers, topics)
    paths = "document.querySelectorAll('.link').length"
    wide = (
        "[...document.querySelectorAll('.link')].filter((one) => one.getAttribute('stroke-width') > 5).length"
    )
    async with serve(node) as url:
        page = await browser.open(url)
        await page.until(f"{paths} == {min(60, count * (count - 1) // 2)}")
        node._topics = [*topics, published("film", sender, bytes(100_000), receiver)]
        before = updates
        await page.until(f"{wide} == 1 && {paths} <= 60")
        assert updates - before <= 2


async def test_a_row_that_the_page_cannot_show_leaves_the_others(
    browser: Browser, monkeypatch: pytest.MonkeyPatch
) -> None:
    whole = PageUpdates._topic_row
    monkeypatch.setattr(
        PageUpdates,
        "_topic_row",
        lambda page_updates, row: {
            **whole(page_updates, row),
            **({"rate": {}, "volume": []} if row.topic == "b" else {}),
        },
    )
    one, other = peer("one", 1), peer("other", 2)
    async with serve(WatchingNode([one, other], [published(name, one, 21, other) for name in "abc"])) as url:
        page = await browser.open(url)
        await page.until("document.querySelectorAll('.link').length")
        await page.run("location.hash = 'topics'")
        await page.until("document.querySelectorAll('tbody tr').length == 3")
        assert sorted(
            await page.run("[...document.querySelectorAll('td button')].map((one) => one.innerText)")
        ) == [*"abc"]
        await page.until("document.querySelector('#figure-bytes dd').innerText != ''")


async def test_names_are_text(browser: Browser) -> None:
    async with serve(fake_mesh(12, 12)) as url:
        page = await browser.open(url + "#topics")
        await page.until("document.querySelector('td')")
        await page.run(
            "[...document.querySelectorAll('td button')].find((one) => one.innerText.startsWith('<img')).click()"
        )
        assert "<img src=x>bbb" in await text(page, "#detail h2")
        await page.run("location.hash = 'nodes'")
        await page.until(
            "document.querySelector('td').innerText.length && document.querySelectorAll('tbody tr').length == 12"
        )
        names = await page.run("[...document.querySelectorAll('td button')].map((one) => one.innerText)")
        assert {"<img src=x>", "\ufffd[2J\ufffdreversed"} <= set(names)
        assert await page.run("document.images.length") == 0
        assert not [request for request in page.requests if request.endswith("/x")]


@pytest.mark.parametrize("width", [390, 1440])
async def test_names_from_peers_are_rendered_as_text_and_fit(browser: Browser, width: int) -> None:
    peers = [
        Peer(UUID(int=at), wild, f"tcp://10.0.0.{at}:1", groups=frozenset({wild}), services=frozenset({wild}))
        for at, wild in enumerate(WILD, 1)
    ]
    topics = [published(peer.name, peer, peer.name, *peers) for peer in peers]
    topics += [published("unit", peer, {"value": 1, "unit": peer.name}) for peer in peers]
    node = WatchingNode(peers, topics)
    node.refusals = {("handshake", f"10.0.9.{at}", wild): 1 for at, wild in enumerate(WILD)}
    async with serve(node) as url:
        page = await browser.open(url, width)
        await page.until("document.querySelector('.map .node')")
        for view in VIEWS:
            await page.run(f"location.hash = {view!r}")
            await page.until(
                f"document.querySelector('[aria-current]').innerText.toLowerCase().includes({view!r})"
            )
            for item in range(await page.run("document.querySelectorAll('td button, .map .node').length")):
                await page.run(f"document.querySelectorAll('td button, .map .node')[{item}].click()")
                if view == "topics":
                    await asyncio.sleep(0.1)  # the value is fetched separately
                assert await page.run(TOO_WIDE) == [], (view, item)
            await page.press("Escape")
        assert await page.run("document.images.length") == 0
        assert not await page.run("/[\\u202e\\x1b]/.test(document.body.innerText)")
        assert page.errors == []


async def test_it_works_by_keyboard(browser: Browser) -> None:
    async with serve(fake_mesh(12, 12)) as url:
        page = await browser.open(url)
        await page.until("document.querySelector('.map .node')")
        await page.press("/")
        for letter in "node-3":
            await page.press(letter)
        assert await page.run("document.querySelectorAll('.node.found').length") == 1
        await page.press("Escape")
        await page.run("document.querySelector('.node[tabindex=\"0\"]').focus()")
        first = await page.run("document.activeElement.ariaLabel")
        await page.press("ArrowDown")
        assert await page.run("document.activeElement.ariaLabel") != first
        await page.press("Enter")
        assert await page.run("document.activeElement.tagName") == "H2"
        assert await page.run("document.querySelectorAll('.node.chosen.pointed').length") == 1
        await page.press("Escape")
        assert await page.run("document.activeElement.classList.contains('node')")


async def test_values_are_shown_only_where_the_owner_allows_it(browser: Browser) -> None:
    async with serve(fake_mesh(5, 12), show_values=False) as url:
        page = await browser.open(url + "#topics")
        await page.until("document.querySelector('td')")
        assert "Latest" not in await text(page, "thead")
        await page.resize(390)
        assert "Rate" in await text(page, "thead")  # on phones it takes the place of the values
        assert "moving" not in await text(page, "body")
        assert await page.run("fetch('topic?name=a').then((answer) => answer.status)") == 404


async def test_an_array_an_image_and_a_text_are_shown_when_opened(browser: Browser) -> None:
    async with serve(fake_mesh(5, 12)) as url:
        page = await browser.open(url + "#topics")
        await page.until("document.querySelector('td')")
        for topic, shown in {
            "thing-1": "pre",
            "thing-2": ".line",
            "thing-3": "canvas",
            "thing-4": "img",
        }.items():
            await page.run(
                f"[...document.querySelectorAll('td button')].find((one) => one.innerText.endsWith({topic!r})).click()"
            )
            await page.until(f"document.querySelector('.plot {shown}')")


async def test_a_paused_page_sends_no_requests_and_resumes_where_it_was(browser: Browser) -> None:
    node = fake_mesh(5, 12)
    async with serve(node, linger=0) as url:
        page = await browser.open(url + "#topics")
        await page.until("document.querySelector('td')")
        await page.run("document.querySelector('td button').click()")
        opened = await text(page, "#detail h2")
        node.left.clear()
        await page.run("document.querySelector('#pause').click()")
        async with asyncio.timeout(60):
            await node.left.wait()
        assert not node.is_watched
        await page.run("document.querySelector('#pause').click()")
        await page.until("document.querySelector('tr.chosen')")
        assert (await text(page, "#detail h2"), await text(page, "tr.chosen td")) == (opened, opened)


async def test_it_reconnects_after_the_agent_restarts(browser: Browser) -> None:
    async with serve(fake_mesh(5, 12)) as url:
        page = await browser.open(url + "#nodes")
        await page.until("document.querySelectorAll('tbody tr').length == 5")
    await page.until("document.querySelector('.away')")
    assert "does not answer" in await text(page, "#verdict")
    restarted = fake_mesh(12, 12)
    restarted.uuid = UUID(int=98)
    page.loaded.clear()
    async with serve(restarted, port=int(url.strip("/").rpartition(":")[2])), asyncio.timeout(30):
        await page.loaded.wait()
        await page.until("document.querySelectorAll('tbody tr').length == 12")


async def test_the_figures_match_what_was_sent(browser: Browser, loopback: str) -> None:
    secret = Secret.generate()
    sent = 0
    async with AsyncExitStack() as stack:
        agent, camera, display, consumer = [
            await stack.enter_async_context(Node(name, mesh="lab", secret=secret, interface=loopback))
            for name in ("agent", "camera", "display", "consumer")
        ]
        first = await stack.enter_async_context(display.subscribe("image"))
        second = await stack.enter_async_context(consumer.subscribe("image"))
        await camera.wait_subscribed("image", 2, timeout=60)

        async def publish() -> None:
            nonlocal sent
            while True:
                sent += 1000 * await camera.publish("image", bytes(1000))
                await asyncio.gather(anext(first), anext(second))
                await asyncio.sleep(0.02)

        url = await stack.enter_async_context(serve(agent))
        tasks = await stack.enter_async_context(asyncio.TaskGroup())
        publishing = tasks.create_task(publish())
        page = await browser.open(url)
        await page.until("document.querySelectorAll('.map .node').length == 4")
        await asyncio.sleep(2)
        shown = rate = 0.0
        while not rate or shown != pytest.approx(rate, rel=0.2):
            # It is measured again where a busy machine changes the rate.
            began, before = time.monotonic(), sent
            await asyncio.sleep(5)
            rate = (sent - before) / (time.monotonic() - began)
            await asyncio.sleep(0.5)
            number, unit = (await text(page, "#figure-bytes dd")).split()
            shown = float(number) * {"kB/s": 1e3, "MB/s": 1e6}[unit]
        await page.until("document.querySelector('#verdict').innerText == 'All 4 nodes are healthy'")
        await page.run("location.hash = 'nodes'")
        await page.until("document.querySelectorAll('tbody tr').length == 4")
        rows = await page.run(
            "[...document.querySelectorAll('tbody tr')].map((row) => [...row.cells].map((cell) => cell.innerText))"
        )
        flows = {name: (out, into) for name, _, _, out, into, *_ in rows}
        assert flows["agent"] == (NOTHING, NOTHING)
        assert flows["camera"][0] != NOTHING == flows["camera"][1]
        assert flows["display"][0] == NOTHING != flows["display"][1]
        publishing.cancel()


async def test_offers_are_shown_with_the_unhealthy_first(browser: Browser) -> None:
    async with serve(fake_mesh(5, 5)) as url:
        page = await browser.open(f"{url}#offers")
        await page.until("document.querySelectorAll('#view tbody tr').length === 2")
        assert await page.run(ROWS) == [
            "web down [fd00::2]:8080 barn",
            f"web up 10.0.0.1:8080 attic <img src=x>, {'c' * 250}",
        ]


async def test_the_headline_counts_the_ports_that_are_down(browser: Browser) -> None:
    node = WatchingNode([peer()])
    node.offered = [
        instance("db", "10.0.0.1", 1, state="down"),
        instance("web", "10.0.0.1", 2, state="hidden"),
    ]
    async with serve(node) as url:
        page = await browser.open(url)
        verdict = "document.querySelector('#verdict').innerText"
        await page.until(f"{verdict} == '1 of 2 ports is down: db on attic. All 2 nodes are healthy.'")
        assert await page.run("document.querySelector('#light').className") == "mark silent"
        node.offered = [instance("db", "10.0.0.1", 1)]
        await page.until(f"{verdict} == 'All 2 nodes are healthy'")


async def test_a_starting_port_is_no_alarm_and_a_lost_one_can_be_dismissed(browser: Browser) -> None:
    node = WatchingNode([peer()])
    async with serve(node) as url:
        page = await browser.open(f"{url}#offers")
        await shows(page, "#verdict", "All 2 nodes are healthy")
        await page.run(
            """new MutationObserver(() => { window.first ??= document.querySelector('#verdict').innerText; })
                .observe(document.querySelector('tbody'), {childList: true})"""
        )
        node.offered = [instance("db", "10.0.0.1", 1, state="down")]
        await shows(page, "#verdict", "1 of 1 port is down")
        assert await page.run("window.first") == "All 2 nodes are healthy"
        node.offered = [instance("db", "10.0.0.1", 1, state="lost")]
        await open_row(page, "db")
        await page.until("!document.querySelector('.dismiss').hidden")
        await page.run("document.querySelector('.dismiss').click()")
        await page.until("document.querySelector('#verdict').innerText == 'All 2 nodes are healthy'")


async def test_the_reason_for_maintenance_stays_while_its_machine_is_off(browser: Browser) -> None:
    node = WatchingNode([peer()])
    ports = [instance(name, "10.0.0.1", 1, state="maintenance") for name in ("db", "web")]
    node.offered = [replace(port, reason="new disk") for port in ports]
    async with serve(node) as url:
        page = await browser.open(url)
        await shows(page, "#note", "maintenance")
        assert (await text(page, "#note")).count("attic is in maintenance: new disk.") == 1


async def test_a_hung_agent_does_not_look_live(browser: Browser, monkeypatch: pytest.MonkeyPatch) -> None:
    async with serve(fake_mesh(5, 5)) as url:
        page = await browser.open(url)
        await shows(page, "#verdict", "healthy")
        with monkeypatch.context() as patch:
            patch.setattr(PageUpdates, "_notify_pages", lambda _: None)
            await shows(page, "#verdict", "does not answer")
            await page.run("location.hash = 'nodes'")
            await shows(page, "[aria-current]", "Nodes")
        await shows(page, "#verdict", "healthy")


async def test_a_focused_table_keeps_its_order_but_not_its_dead_rows(browser: Browser) -> None:
    node = WatchingNode([peer("b", 1), peer("c", 2), peer("d", 3)])
    async with serve(node) as url:
        page = await browser.open(f"{url}#nodes")
        await shows(page, "tbody", "healthy")
        await page.run("document.querySelectorAll('td button')[2].focus()")
        names = "[...document.querySelectorAll('td button')].map((one) => one.innerText).join()"
        node._peers = [peer("c", 2), peer("d", 3)]
        await page.until(f"{names} == 'c,d,me'")
        node._peers = [peer("a", 4), *node._peers]
        await page.until(f"{names} == 'c,d,me,a'")
        assert await page.run("document.activeElement.innerText") == "d"


@pytest.mark.parametrize(
    ("view", "row", "next_run", "farewell"),
    [("nodes", "pi-pub-1", "pi-pub-2", "has left"), ("topics", "t", "22.5", "No running node")],
)
async def test_the_panel_follows_a_restart_and_reports_an_exit(
    browser: Browser, view: str, row: str, next_run: str, farewell: str
) -> None:
    headers = {HEADER_PROGRAM: "9f3c 0 pi"}
    old, new = (replace(peer(f"pi-pub-{at}", at), headers=headers) for at in (1, 2))
    node = WatchingNode([old], [published("t", old, 21.5)])
    async with serve(node) as url:
        page = await browser.open(f"{url}#{view}")
        await open_row(page, row)
        node._peers, node._topics = [], []
        await shows(page, "#detail", farewell)
        node._peers, node._topics = [new], [published("t", new, 22.5)]
        await shows(page, "#detail", next_run)
        assert page.errors == []


async def test_values_are_shown_as_they_were_published(browser: Browser) -> None:
    one = peer()
    texts = ["01234", "1.10", "12e3", "👩🏽\u200d🔬", "\u0645\u06cc\u200c\u0631\u0648\u0645"]
    topics = [published(f"t{at}", one, value) for at, value in enumerate([*texts, "a\u200db"])]
    node = WatchingNode([one], [*topics, published("u", one, "sensor error")])
    async with serve(node) as url:
        page = await browser.open(f"{url}#topics")
        await open_row(page, "u")
        shown = await page.run("[...document.querySelectorAll('td.latest')].map((one) => one.innerText)")
        assert shown == [*texts, "a\ufffdb", "sensor error"]
        await shows(page, "#detail pre", "sensor error")
        node._topics = [published("u", one, 0.1 + 0.2)]
        await shows(page, "#detail .value", "0.30000000000000004")
        await page.until("document.querySelector('.plot svg') && !document.querySelector('#detail pre')")


def troubled_mesh() -> WatchingNode:
    """Return a mesh with a killed and a suspended program, a stored value, a dead port and maintenance."""
    killed, keeper, agent = peer("killed", 1), peer("keeper", 2), peer("db1-agent-7", 3)
    suspended = replace(peer("suspended", 4), liveness=Liveness.EVASIVE, last_seen=time.time() - 20)
    stored = replace(
        published("temp", keeper, 21.5, rate=0), held="stored", origin="killed", published=time.time() - 3e5
    )
    node = WatchingNode([keeper, agent, suspended], [stored])
    node._events = [Entered(killed), Exited(replace(killed, last_seen=time.time()), "link lost")]
    node.maintenance = {agent.uuid: "new disk"}
    node.offered = [replace(instance("db", "192.168.178.120", 15432, state="down"), reason="nothing listens")]
    return node


@pytest.mark.parametrize("width", [320, 390, 1440])
async def test_each_view_shows_what_matters_at_every_width(browser: Browser, width: int) -> None:
    expected = {
        "offers": ["attic", "192.168.178.120:15432", "nothing listens"],
        "services": ["move"],
        "events": ["killed or crashed"],
        "topics": ["days", "stored"],
        "nodes": ["in maintenance: new disk"],
    }
    async with serve(troubled_mesh()) as url:
        page = await browser.open(url, width)
        await shows(page, "#note", "is in maintenance: new disk")
        for view, words in expected.items():
            await page.run(f"location.hash = {view!r}")
            for word in words:
                await shows(page, "tbody", word)
            assert await page.run(CUT_OFF) == [], view
            assert await page.run("document.querySelector('td').clientWidth") > 70, view


async def test_the_panel_explains_each_trouble(browser: Browser) -> None:
    async with serve(troubled_mesh()) as url:
        page = await browser.open(url)
        for view, row, words in (
            ("nodes", "killed", "was killed or has crashed"),
            ("nodes", "suspended", "suspended or too busy"),
            ("offers", "db", "nothing listens"),
            ("topics", "temp", "not counted"),
        ):
            await page.run(f"location.hash = {view!r}")
            await open_row(page, row)
            await shows(page, "#detail", words)
        assert "Publisher killed (stored) Keeper keeper" in " ".join((await text(page, "#detail")).split())


async def test_the_page_works_with_its_token_until_that_is_replaced(browser: Browser, tmp_path: Path) -> None:
    token = await asyncio.to_thread(PageToken, str(tmp_path / "token"))
    async with serve(fake_mesh(5, 12), token=token) as url:
        page = await browser.open(f"{url}#topics")
        await open_row(page, "barn/thing-1")
        await shows(page, "#detail pre", "moving")
        assert await page.run("fetch(document.querySelector('footer a').href).then((answer) => answer.ok)")
        assert page.errors == []
        (tmp_path / "token").unlink()
        await shows(page, "#verdict", "needs a new token")


async def test_a_subscriber_that_is_behind_is_slow(browser: Browser) -> None:
    camera, screen = peer("camera", 1), peer("screen", 2)
    node = WatchingNode(
        [camera, screen, peer("idle", 3)], [replace(published("t", camera, 1, screen), delay=120)]
    )
    async with serve(node) as url:
        page = await browser.open(f"{url}#topics")
        await shows(page, "tbody", "2 min")
        await shows(page, "#troubles", "2 min behind")
        await page.run("document.querySelector('.trouble.slow').click()")
        await shows(page, "#detail", "latest=True")


async def test_a_subscriber_that_blocks_is_slow_and_lists_its_subscriptions(browser: Browser) -> None:
    logger = replace(peer("logger", 1), liveness=Liveness.EVASIVE)
    node = WatchingNode([logger])
    node._events = [Entered(logger), *[Evasive(logger)] * 3]
    node.subscriptions = {logger.uuid: ("pump/presure", "<img src=x>")}
    async with serve(node) as url:
        page = await browser.open(f"{url}#events")
        await shows(page, "#troubles", "blocks for seconds")
        await page.run("document.querySelector('.trouble.slow').click()")
        await shows(page, "#detail", "move that work to a thread")
        assert "pump/presure, <img src=x>" in await text(page, "#detail")
        assert [row.split(" ", 1)[1] for row in await page.run(ROWS)] == [
            "busy logger 3 times",
            "entered logger",
        ]


@pytest.mark.parametrize("loses", [False, True])
async def test_wait_is_advised_only_against_losses(browser: Browser, loses: bool) -> None:
    camera, screen = peer("camera", 1), peer("screen", 2)
    peers = [camera, screen] if loses else [screen, camera]  # The last peer loses messages.
    async with serve(WatchingNode(peers, [replace(published("t", camera, 1, screen), delay=20)])) as url:
        page = await browser.open(url)
        for view, row in (("topics", "t"), ("nodes", "screen")):
            await page.run(f"location.hash = {view!r}")
            await open_row(page, row)
            await shows(page, "#detail", "latest=True")
            assert ("wait=True" in await text(page, "#detail")) == loses


async def test_a_text_is_shown_without_its_stream_and_with_its_line_ends(browser: Browser) -> None:
    modem = peer()
    async with serve(WatchingNode([modem], [published("reply", modem, "AT\t1\r\nOK\r\n")])) as url:
        page = await browser.open(f"{url}#topics")
        await shows(page, "tbody", "reply")
        await page.run("document.querySelector('#pause').click()")
        await open_row(page, "reply")
        assert await text(page, "td.latest") == "AT ⇥ 1 ↵ OK"
        assert await text(page, "#detail pre") == "AT\t1\nOK\n"


async def test_maintenance_is_no_trouble(browser: Browser) -> None:
    agent = replace(peer("db1-agent-7", 1), liveness=Liveness.EVASIVE)
    node = WatchingNode([agent])
    node.maintenance = {agent.uuid: "A new disk."}
    async with serve(node) as url:
        page = await browser.open(f"{url}#events")
        await shows(page, "#verdict", "All 2 nodes are healthy")
        assert (await text(page, "#note")).endswith("in maintenance: A new disk.")


async def test_the_focus_survives_changes_of_the_mesh(browser: Browser) -> None:
    first, second = (replace(peer(name, at), liveness=Liveness.EVASIVE) for at, name in enumerate("ba", 1))
    node = WatchingNode([first])
    focused = "document.activeElement.innerText"
    async with serve(node) as url:
        page = await browser.open(url)
        await page.until("Boolean(document.querySelector('.trouble'))")
        await page.run("document.querySelector('.trouble').focus()")
        node._peers = [first, second]
        await page.until("document.querySelectorAll('.trouble').length == 2")
        assert (await page.run(focused)).startswith("b")
        await page.press("Enter")
        node._peers = [second]
        await shows(page, "#detail", "has left")
        await page.press("Escape")
        assert await page.run(focused) == "Map"


async def test_a_panel_on_a_phone_stays_opaque_while_the_agent_is_away(browser: Browser) -> None:
    opacity = """
        (function of(one) { return one ? getComputedStyle(one).opacity * of(one.parentElement) : 1; })(
            document.querySelector("#detail"))
    """
    async with serve(troubled_mesh()) as url:
        page = await browser.open(f"{url}#nodes", 320)
        await open_row(page, "keeper")
    await shows(page, "#verdict", "does not answer")
    assert await page.run(opacity) == 1


async def test_a_sparkline_has_every_sample(browser: Browser) -> None:
    heights = """
        import("./table.js").then(({ lineThrough }) => {
            const values = Array.from({ length: 120 }, (_, at) => 100 * (at % 2));
            return lineThrough(values, { width: 100, height: 20 }).split("L").map((point) => point.split(" ")[1]);
        })
    """
    async with serve(WatchingNode([peer()])) as url:
        page = await browser.open(url)
        assert await page.run(heights) == ["19.0", "1.0"] * 60
