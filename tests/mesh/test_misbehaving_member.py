"""Receivers enforce the permissions of a member that ignores its own certificate.

`docs/internals/promises.md` lists all requests, and says how to find the tests in other files.
"""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import pytest

from covey.mesh import Node, Offence, Refused, Whisper
from covey.mesh.topics.subscribing.traffic import overview
from covey.security.group.messages import Want, encode
from covey.security.trust.authority import Authority
from covey.security.trust.patterns import NOTHING, Patterns
from covey.security.trust.permissions import Permissions
from tests.mesh.key_helpers import CertificateAuthority
from tests.waiting import event_of, until

pytestmark = pytest.mark.integration

Factory = Callable[..., Any]
LIMITED = Permissions(Patterns(("x",)), Patterns(("x",)), NOTHING, NOTHING, NOTHING, NOTHING)


@pytest.fixture
def ca(tmp_path: Path) -> CertificateAuthority:
    return CertificateAuthority(tmp_path)


@pytest.fixture
async def enter(loopback: str, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Factory]:
    """Enter nodes on loopback. The one called `unruly` skips its own permission checks."""
    async with AsyncExitStack() as stack:

        async def enter_one(member: Authority) -> Node:
            node = Node(member.name, trust=member, interface=loopback, discover="beacon")
            await stack.enter_async_context(node)
            if member.name == "unruly":
                monkeypatch.setattr(node, "_authorize", lambda action, subject: node._runtime)
            return node

        yield enter_one


async def meet(*nodes: Node) -> None:
    await asyncio.gather(*(node.wait_for_peers(len(nodes) - 1, timeout=60) for node in nodes))


@pytest.mark.promise("publishing")
async def test_it_deletes_nothing_that_others_published(
    ca: CertificateAuthority, enter: Factory, tmp_path: Path
) -> None:
    """This holds both for topics on which it may publish and for those on which it may not."""
    members = [ca.member("keeper"), ca.member("robot"), ca.member("unruly", LIMITED)]
    keeper, robot, unruly = [await enter(member) for member in members]
    await meet(keeper, robot, unruly)
    async with keeper.keeper("**", tmp_path / "kept.db") as kept, asyncio.timeout(60):
        for topic in ("robot/pose", "x"):
            await robot.wait_subscribed(topic)
            await robot.publish(topic, "here", keep=1)
        await until(lambda: kept.stored >= 2)
        await unruly.wait_subscribed("x")
        for topic in ("robot/pose", "x"):
            await unruly.forget(topic)
        await unruly.publish("x", "the end")  # Once this has arrived, so has everything before it.
        await until(lambda: kept.stored >= 3)
        stored = [(message.topic, message.value) for message in await keeper.get("**", since=1)]
    assert stored == [("robot/pose", "here"), ("x", "here"), ("x", "the end")]
    assert keeper.statistics().offences["permission"] >= 1


@pytest.mark.promise("publishing")
@pytest.mark.parametrize("tries", [False, True])
async def test_it_serves_nothing_stored_on_topics_that_it_may_not_publish(
    ca, enter, tmp_path, monkeypatch, tries
):
    if tries:
        monkeypatch.setattr("covey.mesh.trust.topic_access.CertifiedAccess.topics_to_publish", lambda _: None)
    hears_all = Permissions(Patterns(("x",)))
    robot, unruly = await enter(ca.member("robot")), await enter(ca.member("unruly", hears_all))
    await meet(robot, unruly)
    async with unruly.keeper("**", tmp_path / "kept.db") as kept, asyncio.timeout(60):
        for topic in ("robot/pose", "x"):
            await robot.wait_subscribed(topic)
            await robot.publish(topic, "here", keep=1)
        await until(lambda: kept.stored == (2 if tries else 1))
        assert await kept.confirm("robot/pose", robot.uuid, 1) == tries
        await robot.__aexit__(None, None, None)
        reader = await enter(ca.member("reader"))
        await reader.wait_for_peers(1)
        assert [message.topic for message in await reader.get("**")] == ["x"]
        assert [message.topic for message in await reader.get("**", since=1)] == ["x"]
        assert bool(reader.statistics().offences["permission"]) == tries


@pytest.mark.promise("messages")
async def test_its_whispers_reach_no_application_disguised_as_keys_of_a_sealed_group(
    ca: CertificateAuthority, enter: Factory, monkeypatch: pytest.MonkeyPatch
) -> None:
    robot, unruly, boss = [
        await enter(member)
        for member in (ca.member("robot"), ca.member("unruly", LIMITED), ca.member("boss"))
    ]
    await meet(robot, unruly, boss)
    monkeypatch.setattr("covey.mesh.trust.permissions.PermissionChecks.require_whisper", lambda *_: None)
    events, disguise = robot.events(), encode(b"no such group", Want())
    for frames in ([disguise, b"stop"], [disguise], [disguise[:2], disguise[2:], b"stop"], [b"stop"]):
        await unruly.whisper(robot.uuid, frames)
    refusals = robot.events()
    assert (
        await event_of(refusals, Refused, offence=Offence.PERMISSION)
    ).reason == "may not whisper to 'robot'"
    await boss.whisper(robot.uuid, b"go on")
    assert (await event_of(events, Whisper)).data == b"go on"


@pytest.mark.promise("publishing")
async def test_its_counters_are_shown_only_for_topics_that_it_may_publish(
    ca: CertificateAuthority, enter: Factory
) -> None:
    watching, unruly = await enter(ca.member("watching")), await enter(ca.member("unruly", LIMITED))
    await meet(watching, unruly)
    async with watching.traffic(nodes=True) as traffic, asyncio.timeout(60):
        for topic in ("robot/pose", "x"):
            await unruly.publish(topic, "lies", keep=True)
        while not traffic.topics():
            await traffic.wait_change()
        await traffic.wait_change()
        assert {topic.topic for topic in overview(traffic)} == {"x"}
