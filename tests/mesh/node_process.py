"""Runs a covey node in its own process, controlled by JSON lines on standard input and output.

Usage: `node_process.py NAME [KEY=VALUE...]`. The keys `mesh`, `trust`, `interface` (repeatable), `seeds`,
`gossip_bind`, `gossip_connect`, `discover`, `evasive` and `expired` are arguments of `covey.Node`. So are `secret` (a
file), `authority` (a folder), `pinned` (DIRECTORY,KEYS), `etcd` (a URL) and `relay` (`no` disables it). Any other key
becomes a header.

The node starts at once and prints `{"event": "ready", "uuid": ..., "topics_port": ...}`. Each request is a line `{"id":
1, "op": ...}` with one of these operations::

    join, leave (group)         shout (group, frames)      whisper (uuid, frames)
    publish (topic, data)       subscribe (topic)          wait_subscribed (topic, count)
    peers, statistics           seal_... (see SealedMember)
    connect (endpoint; optionally uuid, public_key)
    serve (service)             replies with the node's name followed by the data
    call (service, data; optionally peer, timeout)         returns the answer or the name of the error

Events are printed as they occur: `{"event": "Entered", "uuid": ..., "name": ...}`, `{"event": "message", ...}` for
topics, and `{"event": "sealed", ...}` for sealed multicast. No reply overtakes an earlier peer event. Bytes are encoded
as Latin-1 text. The node leaves at the end of its input, or on SIGTERM.
"""

import asyncio
import json
import signal
import sys
import time
from collections.abc import AsyncIterator, Callable
from typing import Any
from uuid import UUID

import covey
import covey.mesh as mesh
from covey.discovery.etcd import EtcdStore
from covey.errors import CoveyError
from covey.security.sealed_group import KeyDelivery
from covey.security.secret import Secret
from covey.security.trust.authority import Authority
from covey.security.trust.pinned import Pinned
from covey.tools.input import lines_from

__all__: list[str] = []

Request = dict[str, Any]


def emit(**line: Any) -> None:
    sys.stdout.write(json.dumps(line) + "\n")
    sys.stdout.flush()


def text(frames: tuple[bytes, ...]) -> list[str]:
    return [frame.decode("latin-1") for frame in frames]


def to_bytes(frames: list[str]) -> list[bytes]:
    return [frame.encode("latin-1") for frame in frames]


def describe_peer(peer: mesh.Peer) -> dict[str, Any]:
    return {
        "uuid": peer.uuid.hex,
        "name": peer.name,
        "endpoint": peer.endpoint,
        "via": peer.via,
        "liveness": peer.liveness.value,
        "headers": dict(peer.headers),
        "groups": sorted(peer.groups),
        "relay": peer.relay,
    }


class KeyHoarder(covey.SealedGroup):
    """A malicious member that keeps all keys, and keeps using its own after it is removed."""

    def dismiss(self, member: str, now: float) -> list[KeyDelivery]:
        return []


class SealedMember:
    """A member of a sealed multicast group, from `enter` until the process ends."""

    def __init__(self, node: mesh.Node, heard: Callable[[bytes], None]) -> None:
        self._node = node
        self._heard = heard

    async def enter(self, tasks: asyncio.TaskGroup, name: str, address: str, *, clings: bool) -> None:
        """Join, and listen; with `clings`, it keeps its keys after removal."""
        self._group = group = self._node.sealed_group(name)
        if clings:
            group.keys = KeyHoarder(name)
        await group.__aenter__()
        self._radio = covey.Radio(security=group.keys, multicast_loop=False)
        dish = covey.Dish(security=group.keys)
        dish.join("g")
        await dish.bind(address)
        await self._radio.connect(address)
        tasks.create_task(self._listen(dish))

    async def _listen(self, dish: covey.Dish) -> None:
        while True:
            self._heard(await dish.recv())

    async def wait_members(self, count: int) -> None:
        """Wait until `count` other members have exchanged keys with us."""
        await self._group.wait_members(count, timeout=60)

    async def wait_gone(self, uuid: str) -> None:
        """Wait until a member is removed, and new records are sealed with keys that it never had."""
        keys = self._group.keys
        async with asyncio.timeout(60):
            while str(UUID(uuid)) in keys.members or keys.sender.is_renewing:
                await self._group.wait_change()

    async def send(self, data: bytes) -> None:
        """Send a message to the group."""
        await self._radio.send(data, group="g")

    def counts(self) -> dict[str, Any]:
        """Return the counters of received records, and whether one is waiting for its key."""
        counts = self._group.keys.counts()
        return {name: getattr(counts, name) for name in ("opened", "replayed", "forged", "unknown")} | {
            "waits": self._group.keys.receiver.waits
        }


class Program:
    def __init__(self, node: mesh.Node, tasks: asyncio.TaskGroup) -> None:
        self.node = node
        self.tasks = tasks
        self.sealed = SealedMember(node, lambda data: emit(event="sealed", data=data.decode("latin-1")))

    async def events(self) -> None:
        async for event in self.node.events():
            line: dict[str, Any] = {"event": type(event).__name__, "at": time.time()}
            if not isinstance(event, mesh.Missed | mesh.ClusterEvent | mesh.Refused):
                line |= describe_peer(event.peer)
            keys = (
                "node",
                "identity",
                "link",
                "group",
                "service",
                "reason",
                "count",
                "source",
                "who",
                "total",
            )
            for key in keys:
                if hasattr(event, key):
                    line[key] = getattr(event, key)
            if isinstance(event, mesh.Refused):
                line["offence"] = event.offence.value
            if isinstance(event, (mesh.Whisper, mesh.Shout)):
                line["frames"] = text(event.frames)
            emit(**line)

    async def messages(self, subscription: mesh.Subscription) -> None:
        async for message in subscription:
            data = message.data.decode("latin-1")
            emit(event="message", topic=message.topic, data=data, sender=message.sender.name)

    async def do_join(self, request: Request) -> None:
        await self.node.join(request["group"])

    async def do_leave(self, request: Request) -> None:
        await self.node.leave(request["group"])

    async def do_shout(self, request: Request) -> int:
        return await self.node.shout(request["group"], to_bytes(request["frames"]))

    async def do_whisper(self, request: Request) -> None:
        await self.node.whisper(request["uuid"], to_bytes(request["frames"]))

    async def do_publish(self, request: Request) -> int:
        return await self.node.publish(request["topic"], request["data"].encode("latin-1"))

    async def do_subscribe(self, request: Request) -> None:
        subscription = self.node.subscribe(request["topic"])
        await subscription.__aenter__()
        self.tasks.create_task(self.messages(subscription))

    async def do_wait_subscribed(self, request: Request) -> None:
        await self.node.wait_subscribed(request["topic"], request["count"], timeout=60)

    async def do_serve(self, request: Request) -> None:
        await self.node.serve(request["service"], self.echo).__aenter__()

    async def echo(self, call: mesh.Call) -> bytes:
        if call.data == b"never":
            emit(event="called", service=call.service)
            await asyncio.Event().wait()
        return self.node.name.encode() + b" " + call.data

    async def do_call(self, request: Request) -> str:
        data, options = request["data"].encode("latin-1"), {"peer": request.get("peer")}
        if "timeout" in request:
            options["timeout"] = request["timeout"]
        try:
            return (await self.node.call(request["service"], data, **options)).decode("latin-1")
        except CoveyError as error:
            return type(error).__name__

    async def do_connect(self, request: Request) -> None:
        uuid, key = request.get("uuid"), request.get("public_key")
        await self.node.connect(
            request["endpoint"],
            uuid=UUID(uuid) if uuid else None,
            public_key=bytes.fromhex(key) if key else None,
        )

    async def do_seal_enter(self, request: Request) -> None:
        await self.sealed.enter(self.tasks, request["group"], request["address"], clings=request["clings"])

    async def do_seal_wait(self, request: Request) -> None:
        await self.sealed.wait_members(request["count"])

    async def do_seal_wait_gone(self, request: Request) -> None:
        await self.sealed.wait_gone(request["uuid"])

    async def do_seal_send(self, request: Request) -> None:
        await self.sealed.send(request["data"].encode("latin-1"))

    async def do_seal_counts(self, request: Request) -> dict[str, Any]:
        return self.sealed.counts()

    async def do_peers(self, request: Request) -> list[dict[str, Any]]:
        return [describe_peer(peer) for peer in self.node.peers()]

    async def do_unreached(self, request: Request) -> dict[str, str]:
        return self.node.unreached()

    async def do_statistics(self, request: Request) -> dict[str, Any]:
        statistics = self.node.statistics()
        found: dict[str, Any] = {name: getattr(statistics, name) for name in type(statistics).__match_args__}
        found["refusals"] = [[*refusal, count] for refusal, count in statistics.refusals.items()]
        return found


async def serve(node: mesh.Node) -> None:
    loop = asyncio.get_running_loop()
    stop = asyncio.Event()
    if hasattr(signal, "SIGHUP"):  # Windows' event loop has no signal handlers; SIGTERM kills the process.
        loop.add_signal_handler(signal.SIGTERM, stop.set)
    lines = lines_from(sys.stdin)
    async with node, asyncio.TaskGroup() as tasks:
        program = Program(node, tasks)
        emit(event="ready", uuid=node.uuid.hex, topics_port=node.topics_port)
        work = [
            tasks.create_task(program.events()),
            tasks.create_task(answer(program, lines, stop)),
        ]
        await stop.wait()
        for task in work:
            task.cancel()
        await node.__aexit__(None, None, None)


async def answer(program: Program, lines: AsyncIterator[bytes], stop: asyncio.Event) -> None:
    async for line in lines:
        request = json.loads(line)
        try:
            done = await getattr(program, f"do_{request['op']}")(request)
        except CoveyError as error:
            emit(id=request["id"], error=f"{type(error).__name__}: {error}", errno=None)
        else:
            await asyncio.sleep(0)  # The events that led to this result are printed first.
            emit(id=request["id"], ok=done)
    stop.set()


_READ = {"evasive": float, "expired": float, "relay": lambda value: value != "no"}


def main() -> None:
    name, *pairs = sys.argv[1:]
    options: dict[str, Any] = {"headers": {}, "interface": []}
    for key, _, value in (pair.partition("=") for pair in pairs):
        if key == "interface":
            options["interface"].append(value)
        elif key == "secret":
            options["secret"] = Secret.load(value)
        elif key == "authority":
            options["trust"] = Authority(value)
        elif key == "pinned":
            options["trust"] = Pinned(*value.split(","))
        elif key == "etcd":
            options[key] = EtcdStore((value,))
        elif key in ("mesh", "gossip_bind", "ports", "trust"):
            options[key] = value
        elif key in ("seeds", "gossip_connect", "discover"):
            options[key] = [word for word in value.split(",") if word]
        elif key in _READ:
            options[key] = _READ[key](value)
        else:
            options["headers"][key] = value
    asyncio.run(serve(mesh.Node(name, **options)))


if __name__ == "__main__":
    main()
