"""A keeper that returns delivers the last words in its file only if they have become due."""

import asyncio

import pytest

from tests.simulation import simulated
from tests.simulation.explorer.security import MESH, MODES
from tests.simulation.scenarios.test_holders import Museum
from tests.simulation.scenarios.test_state import TOPIC, data

pytestmark = pytest.mark.integration


async def end_exhibit(museum, exhibit, end):
    if "withdraws" in end:
        await exhibit.run(exhibit.node.last_words(TOPIC, None))
    if "sets them again" in end:
        await exhibit.run(exhibit.node.last_words(TOPIC, b"offline"))
    await asyncio.sleep(1)
    if "dies" in end:
        museum.host("exhibit").crash()
        await asyncio.sleep(60)
    else:
        await exhibit.exit()


@pytest.mark.parametrize(
    ("end", "expected"),
    [
        ("leaves", b"online"),
        ("withdraws and leaves", b"online"),
        ("withdraws and dies", b"online"),
        ("withdraws, sets them again and dies", b"offline"),
        ("dies", b"offline"),
    ],
)
@simulated
async def test_a_returning_keeper_follows_one_that_has_seen_the_author_end(world, tmp_path, end, expected):
    museum = Museum(world, tmp_path)
    keeper = await museum.keeper()
    witness = await museum.keeper("witness")
    exhibit = await museum.exhibit(always=False)
    received = await museum.follow()
    await keeper.exit()
    await end_exhibit(museum, exhibit, end)
    await museum.restart("keeper")
    await asyncio.sleep(12)
    assert await museum.get() == [expected]
    assert set(data(received)) == {b"online", expected}

    await witness.exit()
    await museum.restart("keeper")
    assert await museum.get() == [expected]


@pytest.mark.parametrize("other", ["starts later", "has other topics"])
@simulated
async def test_a_keeper_that_has_not_seen_the_author_does_not_hide_its_death(world, tmp_path, other):
    museum = Museum(world, tmp_path)
    keeper = await museum.keeper()
    if other == "has other topics":
        process = await museum.node("witness")
        await process.enter(process.call(process.node.keeper, "garden/**", tmp_path / "witness.db"))
    exhibit = await museum.exhibit(always=False)
    await keeper.exit()
    await end_exhibit(museum, exhibit, "dies")
    if other == "starts later":
        await museum.keeper("witness")
    await museum.restart("keeper")
    assert await museum.get() == [b"offline"]


@pytest.mark.usefixtures("short_secret_chain")
@pytest.mark.parametrize("mode", ["authority", "pinned"])
@pytest.mark.parametrize(("revoked", "expected"), [("exhibit", []), ("other", [b"offline"])])
@simulated
async def test_a_returning_keeper_discards_the_last_words_of_a_revoked_member(
    world, tmp_path, mode, revoked, expected
):
    museum = Museum(world, tmp_path / "files")
    museum.folder.mkdir()
    security = MODES[mode](tmp_path)
    for name in ("keeper", "exhibit", "other"):
        security.enroll(name, restricted=False)
    museum.trust = {name: {"mesh": MESH, **security.credentials(name)} for name in ("keeper", "exhibit")}
    keeper = await museum.keeper()
    await museum.exhibit(always=False)
    await keeper.exit()
    museum.host("exhibit").crash()

    security.revoke(revoked, museum.host("keeper"))
    museum.trust["keeper"] = {"mesh": MESH, **security.credentials("keeper")}
    keeper = await museum.restart("keeper")
    await asyncio.sleep(12)
    assert data(await keeper.run(keeper.node.get(TOPIC))) == expected


@pytest.mark.parametrize("forgets", [False, True])
@pytest.mark.parametrize("reader", ["keeper", "display"])
@simulated
async def test_a_stored_value_returns_when_its_author_appears_after_all(world, tmp_path, reader, forgets):
    museum = Museum(world, tmp_path)
    keeper = await museum.keeper()
    exhibit = await museum.exhibit(always=False)
    await asyncio.sleep(2)
    await keeper.exit()
    if forgets:
        await exhibit.run(exhibit.node.forget(TOPIC))
        await asyncio.sleep(400)  # By then, the author no longer remembers the deletion.
    received = []

    async def subscribe():
        subscriber.node.subscribe(TOPIC).on_message(received.append)

    with world.cut(exhibit.host, [museum.host("keeper"), museum.host("display")]):
        subscriber = await museum.node(reader)
        await subscriber.run(subscribe())
        keeper = subscriber if reader == "keeper" else await museum.node("keeper")
        await keeper.enter(keeper.call(keeper.node.keeper, "house/**", tmp_path / "keeper.db"))
        await asyncio.sleep(12)
        assert data(received) == [b"online", b"offline"]
    await asyncio.sleep(30)
    assert data(received)[2:] == ([] if forgets else [b"online"])
