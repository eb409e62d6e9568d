"""Meshes whose members are certified by an authority."""

import asyncio
import time
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from covey.errors import CallRefused, KeyFileError, NoService, OptionError, PermissionDenied, ProviderGone
from covey.mesh import Call, Entered, Exited, Joined, Node, Offence, Offered, Refused, Whisper
from covey.mesh.topics.host import UNRESTRICTED
from covey.mesh.topics.subscription import inbox_of
from covey.mesh.trust.authority import AuthorityTrust
from covey.mesh.trust.revocations import REVOCATIONS_PREFIX
from covey.mesh.trust_mode import NO_LISTENER
from covey.security.trust.authority import MEMBERSHIP_FILE, REVOCATIONS_FILE, Authority
from covey.security.trust.certificate import REVOCATIONS_TITLE, document_text
from covey.security.trust.patterns import NOTHING, Patterns
from covey.security.trust.permissions import Permissions
from covey.security.trust.signing import enarmor
from tests.mesh.key_helpers import CertificateAuthority, advance_clocks
from tests.mesh.test_node import take
from tests.mesh.timings import with_timings
from tests.security.trust.helpers import next_list
from tests.waiting import event_of, until

pytestmark = [pytest.mark.integration, pytest.mark.usefixtures("short_secret_chain")]

Factory = Callable[..., Any]
SENSOR = Permissions(Patterns(("temp/**",)), Patterns(("temp/*", "alarm")), Patterns(("sensors",)))


@pytest.fixture
def ca(tmp_path: Path) -> CertificateAuthority:
    return CertificateAuthority(tmp_path)


@pytest.fixture
async def enter(loopback: str, timings: dict[str, float]) -> AsyncIterator[Factory]:
    """Enter nodes on loopback; their name is that of their folder."""
    async with AsyncExitStack() as stack:

        async def enter_one(member: Authority, **options: Any) -> Node:
            options = {"interface": loopback, "discover": "beacon"} | options
            name = member.papers.membership.certificate.name
            return await stack.enter_async_context(
                with_timings(Node(name, trust=member, **options), **timings)
            )

        yield enter_one


async def meet(*nodes: Node) -> None:
    await asyncio.gather(*(node.wait_for_peers(len(nodes) - 1, timeout=60) for node in nodes))


async def test_certified_members_discover_each_other_and_exchange_messages(
    ca: CertificateAuthority, enter: Factory
) -> None:
    a, b = await enter(ca.member("a")), await enter(ca.member("b"))
    await meet(a, b)
    assert a.mesh == "lab"
    async with a.subscribe("") as everything:
        await b.wait_subscribed("t", timeout=60)
        await b.publish("t", b"1")
        sender = (await take(everything))[0].sender
    for found in (a.certificate_of(sender), b.certificate_of()):
        assert found is not None
        assert b.statistics().certificate_ends == found.not_after
        assert (found.name, found.roles) == ("b", ("tester",))
    assert a.certificate_of(replace(sender, public_key=None)) is None


async def test_providers_are_named_and_chosen_by_their_certificates(
    ca: CertificateAuthority, enter: Factory, loopback: str
) -> None:
    caller, real = await enter(ca.member("a")), await enter(ca.member("db1"))
    async with (
        Node("db1", trust=ca.member("guest"), interface=loopback, discover="beacon") as guest,
        guest.serve("who", lambda _: "guest"),
        real.serve("who", lambda _: "db1"),
    ):
        await caller.wait_for_service("who", 2, timeout=60)
        results = [result async for result in caller.call_all("who")]
        assert {result.worker for result in results} == {"db1", "guest"}
        results += [result async for result in caller.map("who", range(4))]
        assert all(result.worker == result.value for result in results)
        assert [await caller.call("who", peer=name) for name in ("db1", "guest")] == ["db1", "guest"]


async def test_flush_returns_although_a_subscriber_may_not_get_every_topic(
    ca: CertificateAuthority, enter: Factory
) -> None:
    sensor, b = await enter(ca.member("a", SENSOR)), await enter(ca.member("b"))
    async with sensor.subscribe("") as everything, sensor.subscribe("temp/", latest=True) as newest:
        await b.wait_subscribed("alarm", timeout=60)
        for topic in ("secret", "temp/deep/down", "temp/a", "alarm"):
            await b.publish_many(topic, range(100), wait=True)
        await b.flush(timeout=60)
        assert [message.topic for message in inbox_of(everything).take_all()] == ["temp/a"] * 100 + [
            "alarm"
        ] * 100
        assert [(message.topic, message.value) for message in inbox_of(newest).take_all()] == [("temp/a", 99)]


async def test_programs_of_one_member_know_each_other_without_a_connection(
    ca: CertificateAuthority, enter: Factory
) -> None:
    member = ca.member("a")
    nodes = [await enter(member), await enter(Authority(member.directory))]
    await meet(*nodes)
    assert [node._runtime.connections.open().core.peers() for node in nodes] == [(), ()]


@pytest.mark.promise("members")
async def test_members_of_another_authority_do_not_even_see_each_other(
    ca: CertificateAuthority, enter: Factory, tmp_path: Path
) -> None:
    (tmp_path / "other").mkdir()
    other = CertificateAuthority(tmp_path / "other")
    a, b, c = await enter(ca.member("a")), await enter(other.member("b")), await enter(ca.member("c"))
    await meet(a, c)
    assert b.peers() == ()
    assert b.directory() == ()
    assert a.statistics().offences["handshake"] == 0


async def test_a_revocation_in_one_folder_spreads_and_disconnects_the_member(
    ca: CertificateAuthority, enter: Factory
) -> None:
    members = {name: ca.member(name) for name in ("a", "b", "c", "bad")}
    a, b, c, bad = [await enter(member) for member in members.values()]
    await meet(a, b, c, bad)
    events = [node.events() for node in (a, b, c)]
    async with bad.subscribe("") as overheard, a.subscribe("") as heard:
        await a.wait_subscribed("t", 1, timeout=60)
        text = enarmor(REVOCATIONS_TITLE, ca.revoke(members["bad"]))
        (ca.folder / "b" / REVOCATIONS_FILE).write_text(text)
        for stream in events:
            gone = await event_of(stream, Exited, reason="revoked")
            assert gone.peer.name == "bad"
        assert await a.publish("t", b"secret") == 0
        # It reaches nobody, or only peers whose disconnect it has not noticed yet.
        await bad.publish("t", b"lies")
        for queue in (overheard, heard):
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(0.2):
                    await anext(queue)
    assert {peer.name for peer in c.peers()} == {"a", "b"}
    await until((ca.folder / "c" / REVOCATIONS_FILE).exists)


@pytest.mark.promise("revocation")
async def test_a_returning_member_learns_of_revocations(ca: CertificateAuthority, enter: Factory) -> None:
    members = {name: ca.member(name) for name in ("a", "away", "bad")}
    a = await enter(members["a"])
    text = enarmor(REVOCATIONS_TITLE, ca.revoke(members["bad"]))
    (ca.folder / "a" / REVOCATIONS_FILE).write_text(text)
    events = a.events()
    away = await enter(members["away"])
    await enter(members["bad"])
    refused = await event_of(events, Refused, offence=Offence.REVOKED)
    assert "a revoked key" in refused.reason
    await until(lambda: away._config.trust.list_number == 1)
    away_events = away.events()
    if any(peer.name == "bad" for peer in away.peers()):
        await event_of(away_events, Exited, reason="revoked")
    await away.wait_for_peers(1, timeout=60)
    assert [peer.name for peer in away.peers()] == ["a"]


@pytest.mark.promise("documents")
async def test_forged_and_old_lists_are_ignored_and_reported(
    ca: CertificateAuthority, enter: Factory, tmp_path: Path
) -> None:
    (tmp_path / "other").mkdir()
    other = CertificateAuthority(tmp_path / "other")
    members = {name: ca.member(name) for name in "ab"}
    a, b = [await enter(member) for member in members.values()]
    await meet(a, b)
    events = a.events()
    await b.whisper("a", [REVOCATIONS_PREFIX, other.revoke(members["b"])])
    await b.whisper("a", [REVOCATIONS_PREFIX, b"noise"])
    for _ in range(2):
        refused = await event_of(events, Refused)
        assert (refused.offence, refused.who) == (Offence.REVOCATIONS, "b")
    await b.whisper("a", [REVOCATIONS_PREFIX, ca.issuer.revocations().encode()])
    await b.whisper("a", b"and on")
    assert (await event_of(events, Whisper)).data == b"and on"
    assert a.statistics().offences["revocations"] == 2


async def test_an_older_list_in_the_folder_is_replaced_by_the_current_one(
    ca: CertificateAuthority, enter: Factory, caplog: pytest.LogCaptureFixture
) -> None:
    member, lost = ca.member("a"), ca.member("lost")
    folder = Path(member.directory)
    older = enarmor(REVOCATIONS_TITLE, ca.issuer.revocations().encode())
    backup = next_list(ca.issuer.revocations(), [member.keys.public_bytes], 1).signed(ca.issuer._signer)
    ca.revoke(lost)
    newest = enarmor(REVOCATIONS_TITLE, ca.issuer.revocations().encode())
    (folder / "revocations").write_text(newest)
    await enter(Authority(folder))
    for text in (older, enarmor(REVOCATIONS_TITLE, backup.encode())):
        (folder / "revocations").write_text(text)
        await until(lambda: (folder / "revocations").read_text() == newest)
        assert "is ignored because list 1 is in effect" in caplog.text
        caplog.clear()


@pytest.mark.promise("expiry")
async def test_certificates_expire_while_nodes_are_running(ca: CertificateAuthority, enter: Factory) -> None:
    a, b = await enter(ca.member("a")), await enter(ca.member("b", seconds=600))
    await meet(a, b)
    async with a.sealed_group("weather") as first, b.sealed_group("weather"):
        await first.wait_members(timeout=60)
        advance_clocks(1000, a, b)
        gone = await event_of(a.events(), Exited)
        assert (gone.reason, gone.peer.name) == ("certificate expired", "b")
        assert first.keys.members == first.keys.senders == ()
        assert not first.keys.sender.is_renewing


async def test_a_renewed_certificate_is_loaded_from_the_folder(
    ca: CertificateAuthority, enter: Factory
) -> None:
    a, b = await enter(ca.member("a")), await enter(ca.member("b", seconds=600))
    await meet(a, b)
    events = a.events()
    advance_clocks(1000, a, b)
    assert (await event_of(events, Exited)).reason == "certificate expired"
    refused = await event_of(events, Refused, offence=Offence.EXPIRED)
    assert "an expired certificate of b" in refused.reason
    ca.certify("b")
    assert (await event_of(events, Entered)).peer.name == "b"


@pytest.mark.promise("requests")
async def test_permissions_are_enforced_locally(ca: CertificateAuthority, enter: Factory) -> None:
    sensor = await enter(ca.member("sensor", SENSOR))
    with pytest.raises(PermissionDenied, match=r"publish on temp/\*\*, not 'alarm'"):
        await sensor.publish("alarm", b"")
    with pytest.raises(PermissionDenied, match="subscribe"):
        sensor.subscribe("secret/")
    with pytest.raises(PermissionDenied, match=r"publish on temp/\*\*, not 'wind/'"):
        sensor.keeper("wind/**", "never.db")
    for call in (sensor.join, lambda group: sensor.shout(group, b"")):
        with pytest.raises(PermissionDenied, match="groups"):
            await call("admins")
    await sensor.join("sensors")
    await sensor.publish("temp/kitchen", b"21.5")
    assert sensor.statistics().offences["permission"] == 5


@pytest.mark.promise("publishing", "messages")
async def test_permissions_are_enforced_by_peers(
    ca: CertificateAuthority, enter: Factory, monkeypatch: pytest.MonkeyPatch
) -> None:
    a = await enter(ca.member("a"))
    cheat = await enter(ca.member("cheat", SENSOR))
    await meet(a, cheat)
    # Disable this member's own checks, so that only its peers enforce its certificate.
    monkeypatch.setattr(cheat, "_authorize", lambda action, subject: cheat._runtime)
    events = a.events()
    await a.join("admins")
    async with a.subscribe("") as heard:
        await cheat.wait_subscribed("t", timeout=60)
        await cheat.publish("alarm", b"false")
        refused = await event_of(events, Refused)
        assert (refused.offence, refused.who) == (Offence.PERMISSION, "cheat")
        assert refused.reason == "may not publish on 'alarm'"
        await cheat.publish("temp/kitchen", b"true")
        assert (await take(heard))[0].topic == "temp/kitchen"
    await cheat.join("admins")
    assert "admins" in (await event_of(events, Refused)).reason
    await cheat.join("sensors")
    assert (await event_of(events, Joined)).group == "sensors"
    await cheat.shout("admins", b"obey")
    await cheat.whisper("a", b"end")
    assert (await event_of(events, Whisper)).data == b"end"
    assert a.peers()[0].groups == {"sensors"}


@pytest.mark.promise("publishing")
async def test_last_words_need_permission_too(
    ca: CertificateAuthority, enter: Factory, monkeypatch: pytest.MonkeyPatch
) -> None:
    a = await enter(ca.member("a"))
    cheat = await enter(ca.member("cheat", SENSOR))
    await meet(a, cheat)
    with pytest.raises(PermissionDenied, match="publish"):
        await cheat.last_words("alarm", "fire")
    monkeypatch.setattr(cheat, "_authorize", lambda action, subject: cheat._runtime)
    for topic in ("alarm", "temp/kitchen"):
        await cheat.last_words(topic, "offline")
    async with a.subscribe("") as heard:
        await cheat.wait_subscribed("temp/kitchen", timeout=60)
        await cheat.publish("temp/kitchen", "online")
        assert [message.value for message in await take(heard)] == ["online"]
        a._runtime.topics._subscribing.peer_exited(cheat.uuid, at_once=True, has_died=True)
        assert [message.topic for message in inbox_of(heard).take_all()] == ["temp/kitchen"]


async def test_long_topics_are_cheap_to_check_and_not_cached(
    ca: CertificateAuthority, enter: Factory, monkeypatch: pytest.MonkeyPatch
) -> None:
    a = await enter(ca.member("a"))
    cheat = await enter(ca.member("cheat", SENSOR))
    await meet(a, cheat)
    monkeypatch.setattr(cheat, "_authorize", lambda action, subject: cheat._runtime)
    events = a.events()
    async with a.subscribe("") as heard:
        await cheat.wait_subscribed("t", timeout=60)
        await cheat.publish("temp/" + "x" * 60_000, b"")
        refused = await event_of(events, Refused)
        assert refused.reason == f"may not publish on {'temp/' + 'x' * 95 + '...'!r}"
        await cheat.publish("temp/kitchen", b"true")
        assert (await take(heard))[0].topic == "temp/kitchen"
    authorization = a._runtime.enforcer.authorization
    assert authorization is not None
    assert max(len(topic) for _, topic in authorization.permissions._cache) < 1000


@pytest.mark.promise("subscribing")
async def test_subscribers_receive_only_permitted_topics(
    ca: CertificateAuthority, enter: Factory, monkeypatch: pytest.MonkeyPatch
) -> None:
    a = await enter(ca.member("a"))
    cheat = await enter(ca.member("cheat", SENSOR))
    await meet(a, cheat)
    monkeypatch.setattr(cheat, "_authorize", lambda action, subject: cheat._runtime)
    monkeypatch.setattr(cheat._runtime.topics._subscribing, "access", UNRESTRICTED)
    events = a.events()
    async with cheat.subscribe("") as everything, cheat.subscribe("secret/"):
        await a.wait_subscribed("temp/x", timeout=60)
        assert "may not subscribe to 'secret/'" in (await event_of(events, Refused)).reason
        assert await a.publish("secret/plan", b"") == 0
        assert await a.publish("temp/x/y", b"") == 0
        assert await a.publish("alarm", b"") == 1
        assert await a.publish("temp/x", b"") == 1
        assert [message.topic for message in await take(everything, 2)] == ["alarm", "temp/x"]


async def test_a_receiver_enforces_its_own_subscribe_permission(
    ca: CertificateAuthority, enter: Factory, monkeypatch: pytest.MonkeyPatch
) -> None:
    quiet = Permissions(subscribe=Patterns(("temp/*",)))
    a, listener = await enter(ca.member("a")), await enter(ca.member("listener", quiet))
    await meet(a, listener)
    monkeypatch.setattr(a._runtime.topics.publisher.content.access, "topics_permitted_to", lambda _: None)
    async with listener.subscribe("") as everything:
        await a.wait_subscribed("temp/x", timeout=60)
        await a.publish("secret", b"")
        await a.publish("temp/x", b"")
        assert [message.topic for message in await take(everything)] == ["temp/x"]


async def test_members_without_any_permission_remain_members(
    ca: CertificateAuthority, enter: Factory
) -> None:
    a = await enter(ca.member("a"))
    guest = await enter(ca.member("guest", Permissions(NOTHING, NOTHING, NOTHING)))
    await meet(a, guest)
    events = guest.events()
    await a.whisper("guest", b"hello")
    assert (await event_of(events, Whisper)).data == b"hello"
    with pytest.raises(PermissionDenied, match="nothing"):
        await guest.publish("t", b"")


def test_incomplete_folders_are_reported(ca: CertificateAuthority, tmp_path: Path) -> None:
    member = ca.member("a")
    with pytest.raises(OptionError, match="membership of 'lab', not 'home'"):
        Node("a", mesh="home", trust=member)
    other = ca.member("b")
    (tmp_path / "a" / MEMBERSHIP_FILE).write_text((tmp_path / "b" / MEMBERSHIP_FILE).read_text())
    with pytest.raises(OptionError, match="other keys"):
        Authority(tmp_path / "a")
    (tmp_path / "b" / MEMBERSHIP_FILE).unlink()
    with pytest.raises(KeyFileError, match="approve"):
        Authority(tmp_path / "b")
    expired = ca.member("c", seconds=-5)
    with pytest.raises(OptionError, match="expired"):
        Node("c", trust=expired)
    for keys in (member.keys, other.keys):
        assert keys.secret not in repr(member) + repr(other)


@pytest.mark.promise("messages")
async def test_whispers_that_a_certificate_does_not_permit_are_refused_at_both_ends(
    ca: CertificateAuthority, enter: Factory, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The receiver refuses and counts them, even if the sender skips its own check."""
    robot, display = await enter(ca.member("robot")), await enter(ca.member("display"))
    sensor = await enter(ca.member("sensor", Permissions(whisper=Patterns(("disp*",)))))
    await meet(robot, display, sensor)
    with pytest.raises(PermissionDenied, match=r"whisper to disp\*, not 'robot'"):
        await sensor.whisper(robot.uuid, b"stop all motors")
    monkeypatch.setattr("covey.mesh.trust.permissions.PermissionChecks.require_whisper", lambda *_: None)
    events, shown = robot.events(), display.events()
    await sensor.whisper(robot.uuid, b"stop all motors")
    refused = await event_of(events, Refused, offence=Offence.PERMISSION)
    assert (refused.who, refused.reason) == ("sensor", "may not whisper to 'robot'")
    await display.whisper(robot.uuid, b"go on")
    assert (await event_of(events, Whisper)).data == b"go on"
    assert robot.statistics().offences["permission"] == 1
    await sensor.whisper(display.uuid, b"21.5")
    assert (await event_of(shown, Whisper)).data == b"21.5"


async def test_services_and_group_keys_work_without_whisper_permission(
    ca: CertificateAuthority, enter: Factory
) -> None:
    robot = await enter(ca.member("robot"))
    sensor = await enter(ca.member("sensor", Permissions(whisper=NOTHING)))
    await meet(robot, sensor)

    async def echo(call: Call) -> bytes:
        return call.data

    async with robot.serve("echo", echo), robot.sealed_group("g") as group, sensor.sealed_group("g"):
        assert await sensor.call("echo", b"x", timeout=60) == b"x"
        async with asyncio.timeout(60):
            while not group.keys.senders:
                await group.wait_change()


@pytest.mark.promise("messages")
async def test_a_member_without_group_permission_gets_no_keys_and_is_ignored(
    ca: CertificateAuthority, enter: Factory, monkeypatch: pytest.MonkeyPatch
) -> None:
    a, b = await enter(ca.member("a")), await enter(ca.member("b"))
    cheat = await enter(ca.member("cheat", SENSOR))
    await meet(a, b, cheat)
    events = a.events()
    with pytest.raises(PermissionDenied, match="sealed/weather"):
        async with cheat.sealed_group("weather"):
            pass
    monkeypatch.setattr(cheat, "_authorize", lambda action, subject: cheat._runtime)
    async with a.sealed_group("weather") as first, b.sealed_group("weather"), asyncio.timeout(60):
        await first.wait_members()
        theirs = cheat.sealed_group("weather")
        monkeypatch.setattr(theirs, "_may_send", lambda _: True)  # An honest node would withhold its keys.
        async with theirs:
            while not first.refused:
                await first.wait_change()
            assert first.keys.members == first.keys.senders == (str(b.uuid),)
            assert theirs.keys.senders == ()
    refused = await event_of(events, Refused, who="cheat")
    assert refused.reason == "may not be in groups 'sealed/weather'"


COOK = Permissions(offer=Patterns(("oven/*",)), call=Patterns(("fridge",)))


async def test_service_permissions_are_enforced_locally(ca: CertificateAuthority, enter: Factory) -> None:
    a, cook = await enter(ca.member("a")), await enter(ca.member("cook", COOK))
    await meet(a, cook)
    with pytest.raises(PermissionDenied, match=r"offer services oven/\*, not 'safe'"):
        cook.serve("safe", bytes_of)
    with pytest.raises(PermissionDenied, match="call services fridge, not 'safe'"):
        await cook.call("safe")
    events = cook.events()
    reasons = [(await event_of(events, Refused)).reason for _ in range(2)]
    assert reasons == ["offer services 'safe'", "call services 'safe'"]
    assert cook.statistics().offences["permission"] == 2
    async with cook.serve("oven/1", bytes_of), a.serve("fridge", bytes_of):
        assert await a.call("oven/1", b"1") == b"1"
        assert await cook.call("fridge", b"2") == b"2"
    assert cook.statistics().calls == 1


async def test_only_a_permitted_service_is_suggested(ca: CertificateAuthority, enter: Factory) -> None:
    a, cook = await enter(ca.member("a")), await enter(ca.member("cook", COOK))
    async with a.serve("fridge2", bytes_of):
        await cook.wait_for_service("fridge2", timeout=60)
        with pytest.raises(NoService, match=r"service 'fridge'$"):
            await cook.call("fridge")


@pytest.mark.promise("messages")
async def test_service_permissions_are_enforced_by_peers(
    ca: CertificateAuthority, enter: Factory, monkeypatch: pytest.MonkeyPatch
) -> None:
    a, cook = await enter(ca.member("a")), await enter(ca.member("cook", COOK))
    await meet(a, cook)
    # Disable this member's own checks, so that only its peers enforce its certificate.
    monkeypatch.setattr(cook, "_authorize", lambda action, subject: cook._runtime)
    called: list[Call] = []
    events = a.events()
    async with a.serve("safe", called.append):
        with pytest.raises(CallRefused, match="does not permit"):
            await cook.call("safe", b"open", peer="a")
        refused = await event_of(events, Refused)
        assert (refused.offence, refused.who) == (Offence.PERMISSION, "cook")
        assert refused.reason == "may not call services 'safe'"
    async with cook.serve("safe", bytes_of), cook.serve("oven/1", bytes_of):
        assert (await event_of(events, Refused)).reason == "may not offer services 'safe'"
        await a.wait_for_service("oven/1", timeout=60)
        assert list(a.services()) == ["oven/1"]
        with pytest.raises(NoService, match="nobody"):
            await a.call("safe")
        with pytest.raises(CallRefused, match="may not offer it"):
            await a.call("safe", peer="cook")
    assert called == []
    counters = a.statistics()
    assert counters.served_refused == 1
    assert counters.offences["permission"] >= 2
    assert cook.statistics().served == 0


async def test_a_revoked_member_is_neither_called_nor_answered(
    ca: CertificateAuthority, enter: Factory
) -> None:
    members = {name: ca.member(name) for name in ("a", "bad")}
    a, bad = [await enter(member) for member in members.values()]
    await meet(a, bad)
    started = asyncio.Event()

    async def waits(_call: Call) -> bytes:
        started.set()
        await asyncio.Event().wait()
        return b""

    async with a.serve("ours", waits, drain=0), bad.serve("theirs", waits, drain=0):
        await asyncio.gather(a.wait_for_service("theirs"), bad.wait_for_service("ours"))
        calls = [asyncio.create_task(a.call("theirs")), asyncio.create_task(bad.call("ours"))]
        async with asyncio.timeout(60):
            await started.wait()
        text = enarmor(REVOCATIONS_TITLE, ca.revoke(members["bad"]))
        (ca.folder / "a" / REVOCATIONS_FILE).write_text(text)
        with pytest.raises(ProviderGone):
            await calls[0]
        assert a.services() == {}
        calls[1].cancel()
        await asyncio.gather(calls[1], return_exceptions=True)


def bytes_of(call: Call) -> bytes:
    return call.data


async def test_members_know_each_other_without_a_connection(ca: CertificateAuthority, enter: Factory) -> None:
    kitchen = Permissions(groups=Patterns(("sensors",)))
    members = [ca.member("a"), ca.member("b"), ca.member("c", kitchen)]
    a, b, c = [await enter(member) for member in members]
    await meet(a, b, c)
    events = a.events()
    await c.join("sensors")
    assert (await event_of(events, Joined)).peer.name == "c"
    async with b.serve("oven", bytes_of):
        assert (await event_of(events, Offered)).peer.name == "b"
        for node in (a, b, c):
            assert node._runtime.connections.open().core.peers() == ()
            assert {peer.via for peer in node.peers()} == {"beacon"}
            assert node._runtime.connections.open().listener.router.statistics().connections == ()
        assert await a.call("oven", b"1") == b"1"
    assert [peer.name for peer in a._runtime.connections.open().core.peers()] == ["b"]
    assert {peer.name for peer in a.peers()} == {"b", "c"}
    assert await a.shout("sensors", b"hello") == 1


@pytest.mark.promise("messages")
async def test_announced_groups_are_filtered_by_permission(
    ca: CertificateAuthority, enter: Factory, monkeypatch: pytest.MonkeyPatch
) -> None:
    a, cheat = await enter(ca.member("a")), await enter(ca.member("cheat", SENSOR))
    await meet(a, cheat)
    monkeypatch.setattr(cheat, "_authorize", lambda action, subject: cheat._runtime)
    events = a.events()
    await cheat.join("admins")
    refused = await event_of(events, Refused)
    assert (refused.who, refused.reason) == ("cheat", "may not be in groups 'admins'")
    await cheat.join("sensors")
    assert (await event_of(events, Joined)).group == "sensors"
    assert await a.shout("admins", b"secret") == 0
    await a.whisper("cheat", b"connects")
    await event_of(cheat.events(), Whisper)
    await cheat.whisper("a", b"and says HELLO with all its groups")
    await event_of(events, Whisper)
    assert a.peers()[0].groups == {"sensors"}
    assert await a.shout("admins", b"secret") == 0


async def test_a_member_with_an_oversized_certificate_is_discovered_by_connecting(
    ca: CertificateAuthority, enter: Factory
) -> None:
    much = Permissions(Patterns(tuple(f"a/topic/of/many/{number}" for number in range(64))))
    a, large = await enter(ca.member("a")), await enter(ca.member("large", much))
    await meet(a, large)
    assert large.uuid.version == 4
    assert [peer.name for peer in a._runtime.connections.open().core.peers()] == ["large"]
    await a.whisper("large", b"hello")
    assert (await event_of(large.events(), Whisper)).data == b"hello"


async def test_a_missing_folder_is_reported_once(
    ca: CertificateAuthority, caplog: pytest.LogCaptureFixture
) -> None:
    member = ca.member("a")
    trust = AuthorityTrust(member, "lab")
    (ca.folder / "a").rename(ca.folder / "away")
    for _ in range(3):
        await trust._reload(NO_LISTENER)
    assert caplog.text.count("continues with the files that it read before") == 1


@pytest.mark.promise("authority-key")
async def test_an_authority_key_rotation_spreads_without_exits(
    ca: CertificateAuthority, enter: Factory
) -> None:
    """This includes members that were offline, and members that join with the new key."""
    a, b, away = ca.member("a"), ca.member("b"), ca.member("away")
    first, second = await enter(a), await enter(b)
    await meet(first, second)
    events = first.events()
    ca.issuer.rotate(None, int(time.time()))
    b.save_revocations(ca.issuer.revocations().encode(), ca.issuer.rotation_data)
    await until(lambda: Authority(a.directory).papers.authority == ca.issuer.public_key)
    newcomer = await enter(ca.member("newcomer"))
    late = await enter(away)
    assert {(await event_of(events, Entered)).peer.name for _ in range(3)} == {"b", "newcomer", "away"}
    await meet(first, second, newcomer, late)
    stolen = ca.revoke(b)
    a.save_revocations(stolen, ca.issuer.rotation_data)
    assert (await event_of(events, Exited)).peer.name == "b"
    await until(lambda: Authority(away.directory).papers.revocations.number == 2)


@pytest.mark.promise("subscribing")
async def test_a_traffic_watch_reports_only_permitted_topics(
    ca: CertificateAuthority, enter: Factory
) -> None:
    limited, deaf = Permissions(subscribe=Patterns(("temp/*",))), Permissions(subscribe=NOTHING)
    watching, publisher = await enter(ca.member("a", permissions=limited)), await enter(ca.member("b"))
    outsider = await enter(ca.member("c", permissions=deaf))
    await meet(watching, publisher, outsider)
    await publisher.publish("temp/kitchen", 21)
    await publisher.publish("door", "open")
    async with watching.traffic(nodes=True) as traffic, asyncio.timeout(60):
        while len(traffic.nodes()) < 3 or not traffic.topics():
            await traffic.wait_change()
        await traffic.wait_change()
        assert [(topic.topic, topic.last.value) for topic in traffic.topics()] == [("temp/kitchen", 21)]
    with pytest.raises(PermissionDenied):
        outsider.traffic(nodes=True)


async def test_a_key_rotation_overrides_a_high_numbered_list_from_a_stolen_key(
    ca: CertificateAuthority, enter: Factory
) -> None:
    members = [ca.member("a"), ca.member("b")]
    a, b = [await enter(member) for member in members]
    await meet(a, b)
    former = ca.issuer.revocations()
    forged = replace(former, number=999).signed(ca.issuer._signer)
    members[1].save_revocations(forged.encode())
    await until(lambda: a._config.trust.list_number == b._config.trust.list_number == 999)
    ca.issuer.rotate(None, int(time.time()))
    newest = ca.issuer.revocations()
    text = document_text(REVOCATIONS_TITLE, newest.encode(), ca.issuer.rotation_data)
    (ca.folder / "a" / REVOCATIONS_FILE).write_text(text)
    await until(lambda: b._config.trust.list_data == newest.encode())
    await until(lambda: members[1].read().revocations == newest)


@pytest.mark.promise("warnings")
async def test_a_revoked_machine_logs_its_revocation(
    ca: CertificateAuthority, enter: Factory, caplog: pytest.LogCaptureFixture, timings: dict[str, float]
) -> None:
    """It does so even if nobody connects to it, and even if its own programs still see each other."""
    timings.update(new_secret=0.1, certificate_check=0.5)
    members = {name: ca.member(name) for name in ("a", "away", "bad")}
    a, bad = await enter(members["a"]), await enter(members["bad"])
    await enter(Authority(members["bad"].directory))
    await meet(a, bad)
    text = enarmor(REVOCATIONS_TITLE, ca.revoke(members["bad"]))
    (ca.folder / "a" / REVOCATIONS_FILE).write_text(text)
    away = await enter(members["away"])  # it has the old list, too, but is given the new one
    await away.wait_for_peers(1, timeout=60)
    await until(lambda: "not distributed yet, or this node's key was revoked" in caplog.text)
    await until(lambda: away._config.trust.list_number == 1)
    assert away._config.trust._epochs.missing() == 0
