"""Admission and identity in a mesh with a shared secret."""

import asyncio
import time
from contextlib import AsyncExitStack
from pathlib import Path
from unittest.mock import Mock
from uuid import UUID

import pytest

from covey.mesh import Node
from covey.mesh.headers import NODE_PROPERTY
from covey.mesh.peer import Timings
from covey.mesh.trust.secret import SecretTrust
from covey.security.commands import HELLO, make_command
from covey.security.mechanism import AuthenticationRequest
from covey.security.member_files import make_folder, system_store
from covey.security.secret import Secret, Successor
from covey.transports.zmtp.frames import encode_command
from covey.transports.zmtp.greeting import Greeting
from tests.mesh.timings import with_timings
from tests.waiting import until

KEY, OTHER = b"K" * 32, b"O" * 32
NODE = b"\x01" + UUID(int=5).bytes


def request(key: bytes, identity: bytes) -> AuthenticationRequest:
    return AuthenticationRequest("NOISE", (key,), {"Identity": identity})


def authenticator(may_claim):
    return SecretTrust(Secret.generate(), "lab").server_security(may_claim).authenticator


@pytest.mark.promise("identity")
def test_a_member_cannot_impersonate_another() -> None:
    trust = authenticator(lambda uuid, key: (uuid, key) == (UUID(int=5), KEY))
    assert trust(request(KEY, NODE)).status == 200
    assert trust(request(OTHER, NODE)).status == 400
    assert trust(request(KEY, b"\x01" + UUID(int=6).bytes)).status == 400


@pytest.mark.promise("identity")
def test_a_subscriber_claims_no_other_members_uuid() -> None:
    trust = authenticator(lambda uuid, key: (uuid, key) == (UUID(int=5), KEY))
    for uuid, status in ((UUID(int=5), 200), (UUID(int=6), 400)):
        claims = {"Identity": NODE, NODE_PROPERTY: uuid.bytes}
        assert trust(AuthenticationRequest("NOISE", (KEY,), claims)).status == status


def test_connections_without_a_nodes_identity_need_membership_only() -> None:
    trust = authenticator(lambda uuid, key: False)
    for identity in (b"", b"\x02" + bytes(16), b"\x01short"):
        assert trust(request(KEY, identity)).status == 200


@pytest.mark.promise("cost")
@pytest.mark.parametrize("mechanism", ["CURVE", "NOISE"])
async def test_a_non_members_hello_costs_no_curve_operation(
    loopback: str, monkeypatch: pytest.MonkeyPatch, mechanism: str
) -> None:
    """CURVE, which has no cheap pre-check, is not offered, and NOISE verifies the HELLO's gate tag first."""
    used: list[str] = []
    for function in ("curve.mechanism.shared_key", "noise.mechanism.HandshakeState"):
        monkeypatch.setattr(f"covey.security.{function}", lambda *_, **__: used.append("curve"))
    hello = make_command(HELLO, bytes((1, 0 if mechanism == "CURVE" else 3, 1, 1)) + bytes(190))
    async with asyncio.timeout(60), Node("a", secret=Secret.generate(), interface=loopback) as node:
        reader, writer = await asyncio.open_connection(*node.endpoint.removeprefix("tcp://").split(":"))
        writer.write(Greeting(mechanism).encode() + encode_command(hello))
        answer = await reader.read()
        writer.close()
    assert b"NOISE" in answer
    assert b"CURVE" not in answer
    assert used == []


async def change(path: Path, begins: float, ends: float) -> None:
    """Put a next secret into a file, as `covey secret rotate` does."""

    def write() -> None:
        secret = Secret.load(path)
        secret.succeed(
            Successor(bytes(range(32)), int(time.time() + begins), int(time.time() + ends)), time.time()
        )
        secret.save(path, overwrite=True)

    await asyncio.to_thread(write)


def test_the_old_secret_expires() -> None:
    old, new = Secret(bytes(32)), Secret(bytes(range(32)))
    old.succeed(Successor(bytes(range(32)), 100, 200), 50)
    for now, used in ((50, [old, new]), (150, [new, old]), (250, [new])):
        old.advance_rotation(now)
        assert list(old.in_use) == used


async def test_a_next_secret_received_under_a_wrong_clock_is_adopted_later(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This happens on a board without a real-time clock, until NTP has set the time."""
    sender, path = Secret(bytes(32)), tmp_path / "s"
    now = time.time()
    assert sender.succeed(Successor(b"N" * 32, int(now + 5000), int(now + 6000)), now)
    Secret(bytes(32)).save(path)
    with monkeypatch.context() as patch:
        patch.setattr("time.time", lambda: 1000.0)
        trust = SecretTrust(Secret.load(path), "lab")
        assert not trust.apply_list(sender.tell_successor(now))
        assert trust.list_number == 0
    notified = asyncio.Event()
    task = asyncio.create_task(trust.follow(Mock(list_changed=notified.set), Timings(secret_check=0.05)))
    async with asyncio.timeout(60):
        await notified.wait()
        await until(lambda: Secret.load(path).successor is not None)
    task.cancel()
    assert trust.list_number == sender.successor.begins


@pytest.mark.promise("rotation")
@pytest.mark.integration
async def test_a_member_cannot_postpone_a_rotation(tmp_path: Path, loopback: str) -> None:
    now = int(time.time())
    async with AsyncExitStack() as stack:
        for name, delay in (("member", 365 * 86_400), ("owner", 3600), ("other", None)):
            secret = Secret(bytes(32))
            if delay is not None:
                secret.succeed(Successor(name.encode().ljust(32), now + delay, now + delay + 60), now)
            secret.save(tmp_path / name)
            node = Node(name, secret=Secret.load(tmp_path / name), interface=loopback, discover="beacon")
            await stack.enter_async_context(with_timings(node, secret_check=0.05))

        def all_begin_at(begins: int) -> bool:
            found = {Secret.load(tmp_path / name).successor for name in ("member", "owner", "other")}
            return len(found) == 1 and found.pop().begins == begins

        await until(lambda: all_begin_at(now + 3600))
        await change(tmp_path / "other", begins=60, ends=120)
        await until(lambda: all_begin_at(Secret.load(tmp_path / "other").successor.begins))


@pytest.mark.integration
async def test_a_node_that_leaves_as_soon_as_it_has_a_peer_saves_the_next_secret(
    tmp_path: Path, loopback: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("covey.mesh.runtime._LIST_WAIT", 60)  # for a starved machine
    secret, now = Secret(bytes(32)), int(time.time())
    secret.save(tmp_path / "s")
    secret.succeed(Successor(b"N" * 32, now + 5000, now + 6000), now)
    async with Node(secret=secret, interface=loopback, discover="beacon"):
        async with Node(secret=Secret.load(tmp_path / "s"), interface=loopback, discover="beacon") as short:
            await short.wait_for_peers(1, timeout=60)
        assert Secret.load(tmp_path / "s").successor == secret.successor


@pytest.mark.parametrize("leaves_at_once", [False, True])
@pytest.mark.parametrize("is_replaced", [False, True])
async def test_a_next_secret_is_saved_when_it_arrives_unless_the_file_was_replaced(
    tmp_path: Path, *, leaves_at_once: bool, is_replaced: bool
) -> None:
    sender, path, now = Secret(bytes(32)), tmp_path / "s", int(time.time())
    sender.save(path)
    trust = SecretTrust(Secret.load(path), "lab")
    task = asyncio.create_task(trust.follow(Mock(), Timings(secret_check=3600)))
    await asyncio.sleep(0)
    if is_replaced:
        Secret(b"R" * 32).save(path, overwrite=True)
    sender.succeed(Successor(b"N" * 32, now + 5000, now + 6000), now)
    assert trust.apply_list(sender.tell_successor(now))
    if not leaves_at_once:
        await until(lambda: Secret.load(path).successor is not None or trust.secret == Secret(b"R" * 32))
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task
    stored = Secret.load(path)
    assert (stored, stored.successor) == (
        (Secret(b"R" * 32), None) if is_replaced else (sender, sender.successor)
    )


@pytest.mark.parametrize("is_same_secret", [True, False])
async def test_root_also_saves_the_next_secret_for_the_machine(
    tmp_path, loopback, monkeypatch, is_same_secret
):
    monkeypatch.setattr("covey.mesh.trust.secret.own_uid", lambda: 0)
    own, now = Secret(KEY), int(time.time())
    shared = Path(make_folder("covey", system_store()), "secret")
    Secret(KEY if is_same_secret else OTHER).save(shared)
    own.succeed(Successor(b"N" * 32, now + 5000, now + 6000), now)
    own.save(tmp_path / "own")
    async with Node(secret=Secret.load(tmp_path / "own"), interface=loopback, discover="beacon"):
        await asyncio.sleep(0)
    assert Secret.load(shared).successor == (own.successor if is_same_secret else None)
