"""When a connected member's certificate is replaced, the new one applies to existing state."""

import asyncio
import logging
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AsyncExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from covey.errors import CallRefused, PermissionDenied, ProviderGone
from covey.mesh import Call, Joined, Left, Node, Offence, Offered, Refused, Shout, Withdrew
from covey.mesh.sealed_group import NodeGroup
from covey.security.group.messages import pack
from covey.security.trust.authority import REVOCATIONS_FILE
from covey.security.trust.certificate import REVOCATIONS_TITLE
from covey.security.trust.membership import MEMBERSHIP_FILE, MEMBERSHIP_TITLE
from covey.security.trust.patterns import NOTHING, Patterns
from covey.security.trust.permissions import Permissions
from covey.security.trust.signing import enarmor
from tests.mesh.key_helpers import CertificateAuthority, advance_clocks
from tests.mesh.test_node import take
from tests.waiting import event_of

pytestmark = [pytest.mark.integration, pytest.mark.usefixtures("short_secret_chain")]

NARROW = Permissions(*(Patterns(("temp/**",)) for _ in range(5)))


@pytest.fixture
def ca(tmp_path: Path) -> CertificateAuthority:
    return CertificateAuthority(tmp_path)


@pytest.fixture
async def enter(loopback: str, ca: CertificateAuthority) -> AsyncIterator[Callable[..., Any]]:
    """Enter a node on loopback by its name and permissions."""
    async with AsyncExitStack() as stack:

        async def enter_one(name: str, *permissions: Permissions) -> Node:
            member = ca.member(name, *permissions)
            return await stack.enter_async_context(
                Node(name, trust=member, interface=loopback, discover="beacon")
            )

        yield enter_one


@contextmanager
def logged(text: str) -> Iterator[asyncio.Event]:
    """Yield an event that is set when a security mode logs a message containing `text`."""
    found = asyncio.Event()

    class LogWatcher(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            if text in record.getMessage():
                found.set()

    log, watcher = logging.getLogger("covey.mesh.trust.authority"), LogWatcher()
    level = log.level
    log.setLevel(logging.INFO)
    log.addHandler(watcher)
    try:
        yield found
    finally:
        log.removeHandler(watcher)
        log.setLevel(level)


@pytest.mark.promise("restriction")
async def test_a_narrower_certificate_ends_what_it_no_longer_permits(
    ca: CertificateAuthority, enter: Callable[..., Any]
) -> None:
    a, b = await enter("a"), await enter("b")
    started, stopped, events = asyncio.Event(), asyncio.Event(), a.events()

    async def waits(_call: Call) -> bytes:
        started.set()
        try:
            await asyncio.Event().wait()
        finally:
            stopped.set()
        return b""

    await b.join("admins")
    await b.join("temp/g")
    async with (
        a.serve("ours", waits),
        b.serve("safe", waits),
        b.serve("temp/s", waits),
        b.subscribe("") as heard,
        b.subscribe("alarm"),
        a.subscribe("") as heard_by_a,
    ):
        await asyncio.gather(a.wait_for_service("safe"), b.wait_for_service("ours"))
        await a.wait_subscribed("alarm", timeout=60)
        await b.wait_subscribed("alarm", timeout=60)
        calls = [asyncio.create_task(b.call("ours")), asyncio.create_task(a.call("safe"))]
        await started.wait()
        ca.certify("b", NARROW)
        with pytest.raises(CallRefused):
            await calls[0]
        with pytest.raises((CallRefused, ProviderGone)):
            await calls[1]
        assert (await event_of(events, Left)).group == "admins"
        await stopped.wait()
        assert a.peers()[0].groups == {"temp/g"}
        assert list(a.services()) == ["temp/s"]
        assert b.groups == {"temp/g"}
        assert await a.publish("alarm", b"") == 0
        assert await a.publish("temp/x", b"") == 1
        assert (await take(heard))[0].topic == "temp/x"
        with pytest.raises(PermissionDenied):
            await b.publish("alarm", b"")
        await b.publish("temp/y", b"")
        assert (await take(heard_by_a))[0].topic == "temp/y"


@pytest.mark.promise("restriction")
async def test_a_wider_certificate_admits_what_was_refused(
    ca: CertificateAuthority, enter: Callable[..., Any]
) -> None:
    a, b = await enter("a"), await enter("b", Permissions(*(NOTHING,) * 5))
    await a.wait_for_peers(1, timeout=60)
    events = a.events()
    with logged("certificate renewed") as renewed:
        ca.certify("b")
        await renewed.wait()
    await b.join("admins")
    assert (await event_of(events, Joined)).group == "admins"
    async with b.serve("safe", lambda call: call.data):
        assert (await event_of(events, Offered)).service == "safe"
        assert await a.call("safe", b"1") == b"1"
        ca.certify("b", NARROW)
        assert (await event_of(events, Withdrew)).service == "safe"


async def test_an_expired_certificate_is_named_as_the_reason_for_denial(
    ca: CertificateAuthority, enter: Callable[..., Any]
) -> None:
    a = await enter("a")
    await a.join("g")
    with logged("certificate has expired") as expired:
        advance_clocks(7200, a)
        await expired.wait()
    with pytest.raises(PermissionDenied, match="because it is an expired certificate"):
        await a.publish("t", b"")
    with logged("certificate renewed") as renewed:
        ca.certify("a", seconds=10_000)
        await renewed.wait()
    assert await a.publish("t", b"") == 0
    assert a.groups == {"g"}


@pytest.mark.promise("restriction")
async def test_a_superseded_certificate_permits_nothing(
    ca: CertificateAuthority, enter: Callable[..., Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    a, cheat = await enter("a"), await enter("cheat")
    await a.wait_for_peers(1, timeout=60)
    events = a.events()
    await cheat.join("admins")
    await event_of(events, Joined)
    monkeypatch.setattr(cheat._config.trust, "_reload", partial(asyncio.sleep, 0))
    ca.certify("cheat", NARROW)  # which it does not load
    (ca.folder / "a" / REVOCATIONS_FILE).write_text(
        enarmor(REVOCATIONS_TITLE, ca.issuer.revocations().encode())
    )
    assert (await event_of(events, Left)).group == "admins"
    await cheat.join("temp/g")
    refused = await event_of(events, Refused, offence=Offence.REVOKED)
    assert refused.who == "cheat"
    assert "a replaced certificate" in refused.reason


LISTENER = Permissions(groups=Patterns(("hear:**",)))


@pytest.mark.promise("messages")
async def test_a_receive_only_member_cannot_send_to_groups(
    enter: Callable[..., Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    a, listener = await enter("a"), await enter("listener", LISTENER)
    await listener.wait_for_peers(1, timeout=60)
    for node in (a, listener):
        await node.join("g")
    heard, events = listener.events(), a.events()
    assert (await event_of(events, Joined)).group == "g"
    assert await a.shout("g", b"1") == 1
    assert (await event_of(heard, Shout)).data == b"1"
    with pytest.raises(PermissionDenied, match="speak in groups"):
        await listener.shout("g", b"2")
    monkeypatch.setattr(listener, "_authorize", lambda action, subject: listener._runtime)
    await listener.shout("g", b"3")
    refused = await event_of(events, Refused)
    assert (refused.who, refused.reason) == ("listener", "may not speak in groups 'g'")


async def until_true(group: NodeGroup, holds: Callable[[], object]) -> None:
    """Wait for a condition, checking it whenever a sealed group changes."""
    while not holds():
        await group.wait_change()


def say(group: NodeGroup, body: bytes) -> bytes:
    return group.keys.sender.seal(pack([[b"w", body]]), asyncio.get_running_loop().time())


def hear(group: NodeGroup, record: bytes) -> list[list[bytes]] | None:
    return group.keys.receiver.open(record, asyncio.get_running_loop().time())


@pytest.mark.promise("messages")
async def test_a_receive_only_member_of_a_sealed_group_has_no_sending_keys(
    ca: CertificateAuthority, enter: Callable[..., Any]
) -> None:
    a, b, listener = await enter("a"), await enter("b"), await enter("listener", LISTENER)
    await asyncio.gather(*(node.wait_for_peers(2, timeout=60) for node in (a, b, listener)))
    async with (
        asyncio.timeout(60),
        a.sealed_group("weather") as first,
        b.sealed_group("weather") as second,
        listener.sealed_group("weather") as third,
    ):
        for group in (first, second, third):
            await group.wait_members(2)
        for group in (first, second):
            await until_true(group, lambda group=group: group.keys.sender.signs)  # type: ignore[misc]
        for group in (second, third):
            await until_true(group, lambda group=group: hear(group, say(first, b"1")))  # type: ignore[misc]
        lies = say(third, b"lies")
        assert hear(first, lies) is hear(second, lies) is None
        ca.certify("listener")
        await until_true(first, lambda: len(first.keys.senders) == 2)
        assert hear(first, say(third, b"2")) == [[b"w", b"2"]]
        ca.certify("listener", Permissions(groups=NOTHING))
        await until_true(third, lambda: not third.keys.members)
        await until_true(first, lambda: len(first.keys.members) == 1)
        assert hear(first, say(third, b"3")) is None


async def test_a_sealed_sender_is_heard_again_when_its_certificate_follows_the_list(
    ca: CertificateAuthority, enter: Callable[..., Any]
) -> None:
    a, sender = await enter("a"), await enter("sender")
    await asyncio.gather(*(node.wait_for_peers(1, timeout=60) for node in (a, sender)))
    async with (
        asyncio.timeout(60),
        a.sealed_group("weather") as first,
        sender.sealed_group("weather") as second,
    ):
        await asyncio.gather(first.wait_members(), second.wait_members())
        narrower = replace(
            sender._config.trust.certificate, serial=bytes(8), permissions=Permissions(publish=NOTHING)
        )
        membership = ca.issuer.issue(narrower)
        (ca.folder / "a" / REVOCATIONS_FILE).write_text(
            enarmor(REVOCATIONS_TITLE, ca.issuer.revocations().encode())
        )
        await until_true(first, lambda: not first.keys.senders)
        (ca.folder / "sender" / MEMBERSHIP_FILE).write_text(enarmor(MEMBERSHIP_TITLE, membership))
        await until_true(first, lambda: hear(first, say(second, b"1")))
