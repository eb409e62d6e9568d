"""The updates that status pages receive."""

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager
from typing import Any, NamedTuple
from uuid import UUID

import pytest
from msgspec.structs import replace

from covey.errors import PermissionDenied
from covey.mesh.events import Entered, Exited
from covey.mesh.topics.subscribing.traffic import TrafficWatch
from covey.security.trust.permissions import Permissions
from covey.tools.web.status import Status
from covey.tools.web.updates import PageUpdates, changes
from tests.tools.fakes import peer
from tests.tools.web.fakes import WatchingNode, fake_mesh, published


@asynccontextmanager
async def open_page(node: Any, *, show_values: bool = True) -> AsyncIterator[dict[str, Any]]:
    """Open a page, and yield its first update."""
    status = Status(node, "secret", ())
    await status.follow()
    page_updates = PageUpdates(node, status, show_values=show_values)
    running = asyncio.create_task(page_updates.run())
    async with asyncio.timeout(60), aclosing(page_updates.changes()) as messages:
        about = await anext(messages)
        yield {**about, **await anext(messages)}
    running.cancel()


def test_only_fields_that_changed_are_sent() -> None:
    before = {
        "nodes": {"1": {"name": "a", "out": 1}, "2": {"name": "b", "out": 0}},
        "topics": {"5": {"at": 3}},
    }
    after = {"nodes": {"1": {"name": "a", "out": 2}, "3": {"name": "c"}}, "topics": before["topics"]}
    assert changes(before, after) == {"nodes": {"1": {"out": 2}, "2": None, "3": {"name": "c"}}}
    assert changes(after, after) == {}


@pytest.mark.integration
async def test_a_node_that_does_not_report_is_unknown_and_not_idle() -> None:
    old, new = peer("old", 1), peer("new", 2)
    node = WatchingNode([old, new], [published("t", new, "x", old)])
    node.silent = {old.uuid}
    async with open_page(node) as page:
        nodes = {row["name"]: row for row in page["nodes"].values()}
    assert (nodes["old"]["out"], nodes["old"]["in"]) == (None, None)
    assert (nodes["new"]["out"], nodes["new"]["in"]) == (10, 0)
    assert nodes["me"]["out"] == 0


@pytest.mark.integration
async def test_multicast_subscribers_cost_one_copy_together() -> None:
    camera, *screens = (peer(f"node-{number}", number) for number in range(1, 7))
    topic = replace(published("t", camera, "x", *screens), multicast_subscribers=4)
    async with open_page(WatchingNode([camera, *screens], [topic])) as page:
        (row,) = page["topics"].values()
        sent = {row["name"]: row["out"] for row in page["nodes"].values()}
    assert (row["multicast"], row["volume"], sent[camera.name]) == (4, 20, 20)


@pytest.mark.integration
async def test_the_total_is_unknown_while_only_this_node_reports() -> None:
    node = WatchingNode([peer("old", 1)])
    node.silent = {UUID(int=1)}
    async with open_page(node) as page:
        assert page["total"][""]["bytes"] is None
    async with open_page(WatchingNode([])) as page:
        assert page["total"][""]["bytes"] == 0


async def test_the_first_links_are_shown_at_once() -> None:
    one, other = peer("one", 1), peer("other", 2)
    node = WatchingNode([one, other])
    page_updates = PageUpdates(node, Status(node, "secret", ()), show_values=False, every=0.05)
    running = asyncio.create_task(page_updates.run())
    async with asyncio.timeout(60), aclosing(page_updates.changes()) as messages:
        await anext(messages)
        assert "links" not in await anext(messages)
        node._topics = [published("t", one, "x", other)]
        while "links" not in await anext(messages):
            pass
    running.cancel()


@pytest.mark.integration
async def test_a_node_that_was_lost_stays_for_a_while_and_one_that_said_goodbye_does_not() -> None:
    node = WatchingNode([])
    lost, left = peer("lost", 1), peer("left", 2)
    node._events = [Entered(lost), Entered(left), Exited(lost, "expired"), Exited(left, "goodbye")]
    async with open_page(node) as page:
        states = {row["name"]: (row["state"], row["reason"]) for row in page["nodes"].values()}
    assert states == {"me": ("well", ""), "lost": ("gone", "expired")}


async def test_the_topics_of_a_lost_node_stay_with_it() -> None:
    lost, other = peer("lost", 1), peer("other", 2)
    node = WatchingNode([lost, other], [published("t", lost, "x", other)])
    status = Status(node, "secret", ())
    page_updates = PageUpdates(node, status, show_values=False, every=0.05)
    running = asyncio.create_task(page_updates.run())
    async with asyncio.timeout(60), aclosing(page_updates.changes()) as messages:
        await anext(messages)
        (topic,) = (await anext(messages))["topics"]
        node._peers, node._topics, node._events = [other], [], [Exited(lost, "link lost")]
        await status.follow()
        while "topics" not in (changed := await anext(messages)):
            pass
        assert changed["topics"] == {topic: {"rate": 0, "volume": 0}}
    running.cancel()


@pytest.mark.integration
async def test_refusals_include_the_time_of_the_last_one() -> None:
    async with open_page(WatchingNode([])) as page:
        (refusal,) = page["refusals"].values()
    assert (refusal["source"], refusal["count"], refusal["machine"]) == ("10.0.9.14", 3, "10.0.9.14")
    assert page["now"] - refusal["last"] < 20


@pytest.mark.integration
@pytest.mark.parametrize("show_values", [True, False])
async def test_values_leave_the_agent_only_if_its_owner_allows_it(*, show_values: bool) -> None:
    async with open_page(fake_mesh(5, 12), show_values=show_values) as page:
        topics = page["topics"].values()
    assert {"kind" in topic for topic in topics} == {"moving" in str(topics)} == {show_values}


async def test_the_page_works_where_the_certificate_permits_no_topics(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def deny(*_: object, **__: object) -> TrafficWatch:
        raise PermissionDenied("subscribe to", "", "nothing")

    node = fake_mesh(5, 12)
    monkeypatch.setattr(node, "traffic", deny)
    async with open_page(node) as page:
        assert {row["out"] for row in page["nodes"].values()} == {None}
        assert page["total"][""]["bytes"] is None
        assert "topics" not in page


@pytest.mark.integration
async def test_the_mesh_is_watched_only_while_a_page_is_open() -> None:
    node = fake_mesh(5, 12)
    page_updates = PageUpdates(node, Status(node, "secret", ()), show_values=True, linger=0)
    running = asyncio.create_task(page_updates.run())
    async with asyncio.timeout(60):
        assert not node.is_watched
        async with aclosing(page_updates.changes()) as messages:
            await anext(messages)
            await anext(messages)
            assert node.is_watched
        await node.left.wait()
    running.cancel()


@pytest.mark.integration
@pytest.mark.unexpected_errors
async def test_an_error_in_one_row_leaves_the_others(monkeypatch: pytest.MonkeyPatch) -> None:
    whole = {name: getattr(PageUpdates, name) for name in ("_node_row", "_topic_row", "_service_row")}

    def failing(name: str) -> object:
        def row(page_updates: PageUpdates, *rest: Any) -> object:
            about = str(getattr(rest[0], "topic", getattr(rest[0], "name", rest[0])))
            if about.endswith("bad"):
                raise ZeroDivisionError
            return whole[name](page_updates, *rest)

        return row

    for name in whole:
        monkeypatch.setattr(PageUpdates, name, failing(name))
    peers = [peer(name, number) for number, name in enumerate(("good", "bad"), 1)]
    peers = [replace(peer, services=frozenset({f"for {peer.name}"})) for peer in peers]
    async with open_page(WatchingNode(peers, [published(peer.name, peers[0], 1) for peer in peers])) as page:
        names = {
            table: {row["name"] for row in page[table].values()} for table in ("nodes", "topics", "services")
        }
    assert names == {"nodes": {"me", "good"}, "topics": {"good"}, "services": {"for good", "move"}}


@pytest.mark.integration
async def test_certificates_that_should_be_renewed_are_sent(monkeypatch: pytest.MonkeyPatch) -> None:
    now = int(time.time())
    ends = {"me": now + 10, "fresh": now + 1000}

    class Certificate(NamedTuple):
        not_after: int
        permissions: Permissions = Permissions()

        @property
        def renew_from(self) -> int:
            return self.not_after - 100

    node = WatchingNode([peer("fresh", 1)])
    monkeypatch.setattr(
        node, "certificate_of", lambda node=None: Certificate(ends[node.name if node else "me"])
    )
    async with open_page(node) as page:
        assert {row["name"]: row["ends"] for row in page["nodes"].values()} == {
            "me": ends["me"],
            "fresh": None,
        }


async def test_a_stored_value_replaces_the_topic_of_its_lost_publisher() -> None:
    lost, keeper = peer("lost", 1), peer("keeper", 2)
    node = WatchingNode([lost, keeper], [published("t", lost, "x")])
    status = Status(node, "secret", ())
    page_updates = PageUpdates(node, status, show_values=False)
    page_updates._update(node)
    node._peers, node._events = [keeper], [Exited(lost, "link lost")]
    node._topics = [replace(published("t", keeper, "x"), held="stored", origin="lost")]
    await status.follow()
    page_updates._update(node)
    assert [row["origin"] for row in page_updates._tables["topics"].values()] == ["lost (stored)"]
