"""The values that keepers and subscriptions have after their certificates have changed."""

import asyncio
import os
import time

import pytest

from covey.security.trust.authority import REVOCATIONS_FILE
from covey.security.trust.certificate import REVOCATIONS_TITLE
from covey.security.trust.patterns import Patterns
from covey.security.trust.permissions import Permissions
from covey.security.trust.signing import enarmor
from tests.mesh.key_helpers import CertificateAuthority
from tests.simulation import simulated
from tests.simulation.mqtt.site import retained_at

from .test_set_points import listen, retain
from .test_state import TOPIC, House, data

pytestmark = pytest.mark.integration
CELLAR = Patterns(("house/cellar/**",))


def certified_house(world, folder):
    house, authority = House(world, folder), CertificateAuthority(folder)
    names = "keeper", "panel", "display", "reader"
    house.trust = {name: {"trust": authority.member(name)} for name in names}
    return house, authority


async def certify(authority, name, **permissions):
    authority.certify(name, Permissions(**permissions))
    # The real clock may not have ticked since the last change.
    os.utime(authority.folder / name, ns=(time.time_ns(),) * 2)
    await asyncio.sleep(15)


@pytest.mark.parametrize("action", ["publish", "subscribe"])
@simulated
async def test_a_keeper_serves_no_topic_that_it_has_lost_a_permission_for(world, tmp_path, action):
    house, authority = certified_house(world, tmp_path)
    await house.keeper()
    panel = await house.node("panel")
    await retain(panel, b"open")
    await panel.exit()
    assert await house.get() == [b"open"]
    await certify(authority, "keeper", **{action: CELLAR})
    assert await house.get() == []


@pytest.mark.parametrize("change", ["none", "expired", "revoked", "restricted"])
@pytest.mark.parametrize("end", ["exits", "dies"])
@simulated
async def test_a_member_that_loses_its_permission_does_not_stay_online(world, tmp_path, change, end):
    house, authority = certified_house(world, tmp_path)
    if change == "expired":
        authority.certify("panel", seconds=30)
    await house.keeper()
    panel = await house.node("panel")
    for topic in (TOPIC, "house/panel", "garden/panel"):
        await panel.run(panel.node.last_words(topic, b"offline", always=True))
    received = await house.follow()
    await house.publish(panel, b"online", keep=True)
    await retain(await house.node("reader"), b"21", "house/panel")
    if change == "revoked":
        revocations = authority.revoke(house.trust["panel"]["trust"])
        (tmp_path / "keeper" / REVOCATIONS_FILE).write_text(enarmor(REVOCATIONS_TITLE, revocations))
    elif change == "restricted":
        await certify(authority, "panel", publish=CELLAR)
    await asyncio.sleep(40)
    if end == "exits":
        await panel.exit()
    else:
        panel.kill()
    await asyncio.sleep(60)

    has_last_words = change in ("none", "expired")
    assert await house.get() == [b"offline"] * has_last_words
    assert data(received) == [b"online", b"offline" if has_last_words else b""]
    assert received[-1].deleted != has_last_words
    reader = await house.node("reader")
    of_another_node = await reader.run(reader.node.current("house/panel"))
    assert of_another_node.data == (b"offline" if has_last_words else b"21")


@simulated
async def test_a_member_is_online_again_once_its_certificate_is_renewed(world, tmp_path):
    house, authority = certified_house(world, tmp_path)
    authority.certify("panel", seconds=30)
    await house.keeper()
    panel, received = await house.node("panel"), await house.follow()
    await panel.run(panel.node.last_words(TOPIC, b"offline"))
    await house.publish(panel, b"online", keep=True)
    await asyncio.sleep(40)
    assert await house.get() == [b"offline"]
    await certify(authority, "panel")
    await asyncio.sleep(30)
    assert await house.get() == [b"online"]
    assert data(received) == [b"online", b"offline", b"online"]


@simulated
async def test_a_broker_replays_no_topic_that_it_may_no_longer_subscribe_to(world, tmp_path):
    house, authority = certified_house(world, tmp_path)
    house.trust["broker"] = {"trust": authority.member("broker")}
    broker = await house.broker(file="retained.db")
    device = await house.device(broker, b"open")
    await house.clients.run(device.publish("house/cellar/light", b"on", retain=True))
    await certify(authority, "broker", subscribe=CELLAR)
    assert [message.payload for message in await house.clients.run(retained_at(broker))] == [b"on"]


@pytest.mark.parametrize("latest", [False, True])
@simulated
async def test_a_wider_certificate_brings_the_current_values(world, tmp_path, latest):
    house, authority = certified_house(world, tmp_path)
    await certify(authority, "display", subscribe=CELLAR)
    await house.keeper()
    received = await listen(await house.node("display"), "house/", latest=latest)
    panel, job = await house.node("panel"), await house.node("reader")
    await panel.run(panel.node.last_words(TOPIC, b"offline"))
    await house.publish(panel, b"online", keep=True)
    await panel.run(panel.node.publish("house/cellar/light", b"on", keep=True))
    await retain(panel, b"eco", "house/mode")
    await retain(job, b"21", "house/target")
    await retain(job, b"12", "house/cellar/target")
    await job.exit()
    await asyncio.sleep(5)
    assert data(received) == [b"on", b"12"]

    received.clear()
    await certify(authority, "display")
    assert sorted(data(received)) == [b"21", b"eco", b"online"]


@simulated
async def test_last_words_reach_a_subscription_that_was_permitted_after_they_were_set(world, tmp_path):
    house, authority = certified_house(world, tmp_path)
    await certify(authority, "display", subscribe=CELLAR)
    received = await listen(await house.node("display"), "house/")
    panel = await house.node("panel")
    await panel.run(panel.node.last_words(TOPIC, b"offline"))
    await certify(authority, "display")
    await house.publish(panel, b"online", keep=True)
    panel.kill()
    await asyncio.sleep(60)
    assert data(received) == [b"online", b"offline"]


@simulated
async def test_an_older_value_that_becomes_permitted_does_not_stay_current(world, tmp_path):
    house, authority = certified_house(world, tmp_path)
    await certify(authority, "display", subscribe=CELLAR)
    received = await listen(await house.node("display"), "house/")
    older, newer = await house.node("panel"), await house.node("reader")
    await house.publish(older, b"older", keep=True)
    await house.publish(newer, b"newer", keep=True)
    older.stop()
    await certify(authority, "display")
    older.resume()
    await asyncio.sleep(15)
    assert data(received)[-1:] == [b"newer"]


@simulated
async def test_a_subscription_that_regains_its_permission_gets_what_has_changed(world, tmp_path):
    house, authority = certified_house(world, tmp_path)
    await house.keeper()
    received = await listen(await house.node("display"), "house/")
    panel = await house.node("panel")
    await house.publish(panel, b"online", keep=True)
    await retain(panel, b"eco", "house/mode")
    await retain(panel, b"18", "house/target")
    await certify(authority, "display", subscribe=CELLAR)
    await retain(panel, b"21", "house/target")
    received.clear()
    await certify(authority, "display")
    assert sorted(data(received)) == [b"21", b"online"]
    assert all(message.kept for message in received)
