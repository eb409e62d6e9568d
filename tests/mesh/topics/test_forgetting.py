"""What a publisher forgets stays forgotten, even by keepers that were away."""

import asyncio
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from covey.mesh import Node
from covey.security.trust.patterns import NOTHING
from covey.security.trust.permissions import Permissions
from tests.mesh.key_helpers import CertificateAuthority, Pins
from tests.waiting import until

pytestmark = pytest.mark.integration


async def test_a_keeper_that_was_away_deletes_what_was_forgotten_meanwhile(
    enter: Callable[..., Any], tmp_path: Path
) -> None:
    robot, keeper = await enter("robot"), await enter("keeper")

    async def stored(topic: str) -> list[str]:
        return [message.value for message in await keeper.get(topic, since=1) if message.stored]

    async with asyncio.timeout(60):
        async with keeper.keeper("**", tmp_path / "kept") as kept:
            await robot.wait_subscribed("secret")
            await robot.publish("secret", "old")
            await robot.publish("open", "old")
            await until(lambda: kept.stored >= 2)
            assert await stored("secret") == ["old"]
        await robot.forget("secret")
        async with keeper.keeper("**", tmp_path / "kept"):
            await robot.wait_subscribed("secret")
            await robot.publish("secret", "new")

            async def is_stored() -> bool:
                return await stored("secret") == ["new"]

            await until(is_stored)
            assert await stored("open") == ["old"]


async def test_subscribers_forward_tombstones_of_a_departed_publisher(
    enter: Callable[..., Any], tmp_path: Path
) -> None:
    robot, keeper, other = [await enter(name) for name in ("robot", "keeper", "other")]
    async with asyncio.timeout(60), other.subscribe("something/else"):
        async with keeper.keeper("**", tmp_path / "kept") as kept:
            for topic in ("secret", "open"):
                await robot.wait_subscribed(topic)
                await robot.publish(topic, "old", keep=True)
            await until(lambda: kept.stored >= 2)
        await robot.wait_subscribed("something/else")
        await robot.forget("secret")
        await robot.__aexit__(None, None, None)
        back = await enter("keeper")
        async with back.keeper("**", tmp_path / "kept"):

            async def is_stored() -> bool:
                return [message.topic for message in await other.get("**")] == ["open"]

            await until(is_stored)


@pytest.mark.parametrize("mode", ["pinned", "authority"])
async def test_tombstones_are_forwarded_where_nodes_have_keys(
    mode: str, loopback: str, tmp_path: Path
) -> None:
    if mode == "pinned":
        pins = Pins(tmp_path)
        members = {name: pins.member(name) for name in ("robot", "keeper", "other")}
    else:
        ca = CertificateAuthority(tmp_path)
        members = {name: ca.member(name) for name in ("robot", "keeper")}
        members["other"] = ca.member("other", Permissions(publish=NOTHING))

    def node(name: str) -> Node:
        return Node(name, trust=members[name], interface=loopback, discover="beacon")

    async with asyncio.timeout(60), node("other") as other, other.subscribe("something/else"):
        async with node("robot") as robot:
            async with node("keeper") as keeper, keeper.keeper("**", tmp_path / "kept") as kept:
                for topic in ("secret", "open"):
                    await robot.wait_subscribed(topic)
                    await robot.publish(topic, "old", keep=True)
                await until(lambda: kept.stored == 2)
            await robot.wait_subscribed("something/else")
            await robot.forget("secret")
        async with node("keeper") as keeper, keeper.keeper("**", tmp_path / "kept") as kept:
            await until(lambda: kept.topics == 1)
            assert [message.topic for message in await keeper.get("**", since=1)] == ["open"]


async def test_a_keeper_deletes_what_its_own_node_forgot_while_it_was_closed(
    enter: Callable[..., Any], tmp_path: Path
) -> None:
    node = await enter("one")
    async with node.keeper("**", tmp_path / "kept") as kept:
        for topic in ("secret", "open"):
            await node.publish(topic, "old")
        await until(lambda: kept.stored == 2)
    await node.forget("secret")
    async with node.keeper("**", tmp_path / "kept") as kept:
        await until(lambda: kept.topics == 1)
        assert [message.topic for message in await node.get("**", since=1)] == ["open"]
