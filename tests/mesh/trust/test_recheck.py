"""Every change of trust ends every kind of open connection that it no longer permits, and no other."""

import asyncio
import itertools
import shutil
import time
from contextlib import AsyncExitStack, asynccontextmanager, suppress

import pytest

import covey
from covey.errors import CoveyError
from covey.security.trust.issuer import Issuer
from covey.security.trust.patterns import NOTHING
from covey.security.trust.permissions import Permissions
from tests.mesh.key_helpers import CertificateAuthority, Pins, advance_clocks
from tests.mesh.paths import firewall
from tests.mesh.timings import with_timings
from tests.waiting import until

__all__ = ["firewall"]

pytestmark = [pytest.mark.integration, pytest.mark.usefixtures("short_secret_chain")]

CHANGES = ["revocation", "expiry", "narrower certificate", "key rotation", "unpinning"]
_ROUNDS = 10


class Members:
    """Credentials for `owner`, `control` and `target`. Only the owner learns of a change directly."""

    def __init__(self, folder, change, *others):
        self.change = change
        if change == "unpinning":
            self.pins = Pins(folder)
            self.trust = {name: self.pins.member(name) for name in (*others, "owner", "control", "target")}
            return
        self.ca = CertificateAuthority(folder)
        self.trust = {name: self.ca.member(name) for name in (*others, "owner", "control")}
        self.backup = shutil.copytree(folder / "authority of lab", folder / "backup")
        self.trust["target"] = self.ca.member("target", seconds=600)

    def exclude_target(self, owner):
        if self.change == "unpinning":
            self.pins.unpin("target")
        elif self.change == "expiry":
            advance_clocks(1200, owner)
        elif self.change == "revocation":
            self.trust["owner"].save_revocations(self.ca.revoke(self.trust["target"]))
        elif self.change == "key rotation":
            issuer = Issuer.load(self.backup, None)  # It has never heard of the target.
            newest = issuer.rotate(None, int(time.time()))
            self.trust["owner"].save_revocations(newest.encode(), issuer.rotation_data)
        else:
            self.ca.certify("target", Permissions(*[NOTHING] * 6), ago=0)
            self.trust["owner"].save_revocations(self.ca.issuer.revocations().encode())


class Traffic:
    """Sends the number of the current round over every kind of connection, and records what arrives."""

    def __init__(self, stack, tasks):
        self.round = 0
        self.arrived = {}
        """The newest round by kind of connection and by the owner's counterpart."""
        self._stack, self._tasks = stack, tasks

    def repeat(self, send, timeout=1):
        async def run():
            for _ in itertools.count():
                with suppress(CoveyError, TimeoutError):
                    async with asyncio.timeout(timeout):
                        await send(b"%d" % self.round)
                await asyncio.sleep(0.03)

        self._tasks.append(asyncio.create_task(run()))

    def record(self, kind, name, data):
        self.arrived[kind, name] = int(data)

    def read(self, kind, name, receive):
        async def run():
            with suppress(CoveyError, StopAsyncIteration):
                while True:
                    if (data := await receive()) is not None:
                        self.record(kind, name, data)

        self._tasks.append(asyncio.create_task(run()))

    async def sockets(self, owner, other):
        for binder, sender in itertools.product((owner, other), repeat=2):
            kind = f"socket bound by {binder is owner}, sender {sender is owner}"
            pub = await self._stack.enter_async_context(covey.Pub(node=sender, linger=0))
            sub = await self._stack.enter_async_context(covey.Sub(node=other if sender is owner else owner))
            sub.subscribe(b"")
            endpoint = f"mesh://{other.name}-{binder.name}-{sender.name}"
            await (pub if binder is sender else sub).bind(endpoint)
            await (sub if binder is sender else pub).connect(endpoint)
            self.repeat(pub.send)
            self.read(kind, other.name, sub.recv)

    async def nodes(self, sender, receiver, name):
        subject = f"{sender.name}-{receiver.name}"
        direction = "out" if sender.name == "owner" else "in"
        subscription = await self._stack.enter_async_context(receiver.subscribe(subject))
        events = receiver.events()
        await receiver.join(subject)

        async def message():
            return (await anext(subscription)).data

        async def spoken():
            event = await anext(events)
            if isinstance(event, covey.Whisper | covey.Shout) and event.peer.uuid == sender.uuid:
                self.record(f"{type(event).__name__} {direction}", name, event.data)

        async def answer(call):
            self.record(f"call {direction}", name, call.data)
            return b""

        async def rounds(_call):
            while True:
                yield b"%d" % self.round
                await asyncio.sleep(0.03)

        async def follow(_):
            async for data in sender.stream(f"{subject}-rounds"):
                self.record(f"stream {direction}", name, data)

        await self._stack.enter_async_context(receiver.serve(subject, answer))
        await self._stack.enter_async_context(receiver.serve(f"{subject}-rounds", rounds, drain=0))
        self.repeat(follow, timeout=None)
        self.read(f"topic {direction}", name, message)
        self.read("", name, spoken)
        self.repeat(lambda data: sender.publish(subject, data))
        self.repeat(lambda data: sender.shout(subject, data))
        self.repeat(lambda data: sender.call(subject, data))
        if direction == "in":  # A whisper needs a permission of its sender only.
            self.repeat(lambda data: sender.whisper(receiver.uuid, data))

    def kinds(self, name, number):
        return {kind for (kind, who), newest in self.arrived.items() if who == name and newest >= number}


async def leave_as_cancelled(lifetime):
    with suppress(asyncio.CancelledError):
        async with lifetime:
            raise asyncio.CancelledError


@asynccontextmanager
async def running(members, loopback, options):
    """Yield the members' nodes, the stacks that close them, and a `Traffic`."""
    tasks = []
    async with AsyncExitStack() as stack:
        nodes, lifetimes = {}, {}
        for name, trust in members.trust.items():
            node = covey.Node(name, mesh="lab", trust=trust, interface=loopback, **options(name))
            lifetimes[name] = await stack.enter_async_context(AsyncExitStack())
            nodes[name] = await lifetimes[name].enter_async_context(
                with_timings(node, certificate_check=0.05)
            )
        # After a normal end, the target would wait a minute for the members that refuse its last messages.
        stack.push_async_callback(leave_as_cancelled, lifetimes["target"])
        try:
            yield nodes, lifetimes, Traffic(stack, tasks)
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)


async def assert_excluded(members, owner, traffic, count):
    """Exclude the target, and check that all `count` kinds of connection end for it, but not for the control."""
    traffic.round = 1
    await until(lambda: len(traffic.kinds("target", 1)) == count)

    members.exclude_target(owner)
    trust, key = owner._config.trust, members.trust["target"].keys.public_bytes
    await until(lambda: not trust.admits(key) or trust.permissions_of(key).publish == NOTHING)
    for traffic.round in range(2, 2 + _ROUNDS):
        await until(lambda: len(traffic.kinds("control", traffic.round)) == count)
    assert traffic.kinds("target", 2 + _ROUNDS // 2) == set()


@pytest.mark.promise("changes")
@pytest.mark.parametrize("closed", [None, "target", "owner"])
@pytest.mark.parametrize("change", CHANGES)
async def test_a_change_of_trust_ends_all_connections_of_that_member(tmp_path, loopback, change, closed):
    """Sockets may outlive their node, so their other end need not be a peer."""
    members = Members(tmp_path, change)
    async with running(members, loopback, lambda _: {"discover": "beacon"}) as (nodes, lifetimes, traffic):
        owner = nodes.pop("owner")
        for name, node in nodes.items():
            await traffic.sockets(owner, node)
            if closed is None:
                await traffic.nodes(owner, node, name)
                await traffic.nodes(node, owner, name)
        count = 13 if closed is None else 4
        await until(lambda: len(traffic.arrived) == 2 * count)
        if closed is not None:
            await lifetimes[closed].aclose()
        await assert_excluded(members, owner, traffic, count)


@pytest.mark.parametrize("path", ["relayed"])
@pytest.mark.parametrize("change", ["revocation", "narrower certificate", "unpinning"])
async def test_a_change_of_trust_ends_relayed_connections(tmp_path, loopback, firewall, change):
    members = Members(tmp_path, change, "hub")

    def options(name):
        return firewall.hub_options if name == "hub" else firewall.options()

    async with running(members, loopback, options) as (nodes, _, traffic):
        owner = nodes["owner"]
        for name in ("control", "target"):
            await traffic.nodes(owner, nodes[name], name)
            await traffic.nodes(nodes[name], owner, name)
        await until(lambda: len(traffic.arrived) == 2 * 9)
        assert {peer.name: peer.relay for peer in owner.peers()}["target"] == "hub"
        await assert_excluded(members, owner, traffic, 9)
