"""Both ends of each program. An object is created before the processes fork, and each of them then opens one end."""

import asyncio
import importlib
import json
import os
import threading
import time
from abc import abstractmethod
from collections import deque
from collections.abc import AsyncIterator, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack
from functools import partial
from itertools import cycle, islice
from pathlib import Path
from typing import Any, NamedTuple

import covey
import covey.blocking
from covey.mesh import preload
from covey.mqtt.tls import client_context
from tests.mesh.key_helpers import CertificateAuthority

from .cases import DICT, SPLIT_PREFIXES, TYPES, Calls, Stream

NATS_PORT = 4222
_PREFIXES = [*TYPES, *SPLIT_PREFIXES]


class Site(NamedTuple):
    """What the programs need to know about the test network."""

    folder: Path
    receivers: list[str]
    broker: str
    certificate: str
    key: str
    is_one_machine: bool = False


class Program:
    """A middleware. `receive` calls `arrived` after each burst, and decodes every value."""

    is_blocking = False

    def __init__(self, site: Site) -> None:
        self.site = site
        self.number = 0
        """That of the receiver, which may share its address with others."""

    async def open_sender(self, stack: AsyncExitStack) -> None:
        """Connect, and wait for the receiver."""

    async def open_receiver(self, stack: AsyncExitStack) -> None:
        """Subscribe to all topics, and offer the services `echo` and `count`."""

    def prepare(self, stream: Stream) -> None:
        """Do what precedes a measurement at the sender."""
        self.topics: Any = cycle(stream.topic_names())

    async def send(self, stream: Stream, numbers: range) -> None:
        """Publish one burst."""

    async def receive(self, stream: Stream, arrived: Callable[[], object]) -> None:
        """Read all messages of a stream."""

    async def call(self, value: object) -> Any:
        """Return the answer of `echo`."""

    @abstractmethod
    async def read_answers(self, count: int) -> int:
        """Ask the service `count` for that many answers; return how many have arrived."""

    async def run_calls(self, calls: Calls) -> None:
        """Make all calls of a case."""

        async def caller() -> None:
            for number in range(calls.count // calls.in_flight):
                assert (await self.call(DICT.make(number)))["sequence"] == number
                if calls.pause:
                    await asyncio.sleep(calls.pause)

        await asyncio.gather(*(caller() for _ in range(calls.in_flight)))


def _call_in_threads(calls: Calls, call: Callable[[object], Any]) -> None:
    """Make all calls of a case in a blocking program, in which each concurrent caller needs a thread."""

    def caller(_number: int) -> None:
        for number in range(calls.count // calls.in_flight):
            assert call(DICT.make(number))["sequence"] == number
            if calls.pause:
                time.sleep(calls.pause)

    with ThreadPoolExecutor(calls.in_flight) as threads:
        list(threads.map(caller, range(calls.in_flight)))


async def _count(call: covey.Call) -> AsyncIterator[object]:
    for number in range(call.value):
        yield DICT.make(number)


def _subscribe(node: Any, prefix: str) -> Any:
    return node.subscribe(prefix, type=TYPES.get(prefix, Any))


class Covey(Program):
    """A mesh with a secret, or with an authority."""

    def __init__(self, site: Site, *, has_authority: bool = False) -> None:
        super().__init__(site)
        preload.load_at_once()  # Otherwise each process would import these modules during the first rounds.
        roles = ("sender", "receiver")
        if has_authority:
            authority = CertificateAuthority(site.folder)
            self.options = {role: {"mesh": authority.mesh, "trust": authority.member(role)} for role in roles}
        else:
            secret = covey.Secret.generate()
            self.options = {role: {"mesh": type(self).__name__, "secret": secret} for role in roles}

    async def open_sender(self, stack: AsyncExitStack) -> None:
        self.node: Any = await stack.enter_async_context(covey.Node("sender", **self.options["sender"]))
        await self.node.wait_subscribed("typed/cell/0", len(self.site.receivers))
        await self.node.wait_for_service("echo")

    async def open_receiver(self, stack: AsyncExitStack) -> None:
        node = await stack.enter_async_context(
            covey.Node(f"receiver-{os.getpid()}", **self.options["receiver"])
        )
        self.parts: dict[str, Any] = {
            prefix: await stack.enter_async_context(_subscribe(node, prefix)) for prefix in _PREFIXES
        }
        await stack.enter_async_context(node.serve("count", _count))
        await stack.enter_async_context(node.serve("echo", lambda call: call.value))

    async def send(self, stream: Stream, numbers: range) -> None:
        publish, make, keep = self.node.publish, stream.payload.make, stream.keep
        for number, topic in zip(numbers, self.topics, strict=False):
            await publish(topic, make(number), keep)

    async def receive(self, stream: Stream, arrived: Callable[[], object]) -> None:
        async def read(subscription: Any, left: int) -> None:
            async for message in subscription:
                _ = message.topic, message.value
                if not (left := left - 1):
                    break

        first, *others = subscriptions = self._subscriptions_for(stream)
        share = stream.burst_length // len(subscriptions)
        for _ in range(stream.bursts):
            tasks = [asyncio.create_task(read(subscription, share)) for subscription in others]
            await read(first, share)
            for task in tasks:
                await task
            arrived()

    def _subscriptions_for(self, stream: Stream) -> list[Any]:
        if stream.split:
            return [self.parts[prefix] for prefix in stream.split_prefixes()]
        return [self.parts[stream.payload.prefix]]

    async def call(self, value: object) -> Any:
        return await self.node.call("echo", value)

    async def read_answers(self, count: int) -> int:
        return sum([1 async for _ in self.node.stream("count", count)])

    async def run_calls(self, calls: Calls) -> None:
        if not calls.is_map:
            return await super().run_calls(calls)
        async for result in self.node.map("echo", map(DICT.make, range(calls.count))):
            assert result.value
        return None


class CoveyBlocking(Covey):
    """`covey.blocking` with a secret."""

    is_blocking = True

    async def open_sender(self, stack: AsyncExitStack) -> None:
        self.node = stack.enter_context(covey.blocking.Node("sender", **self.options["sender"]))
        self.node.wait_subscribed("typed/cell/0", len(self.site.receivers))
        self.node.wait_for_service("echo")

    async def open_receiver(self, stack: AsyncExitStack) -> None:
        node = stack.enter_context(covey.blocking.Node(f"receiver-{os.getpid()}", **self.options["receiver"]))
        self.parts = {prefix: stack.enter_context(_subscribe(node, prefix)) for prefix in _PREFIXES}
        stack.enter_context(node.serve("count", lambda call: map(DICT.make, range(call.value))))
        stack.enter_context(node.serve("echo", lambda call: call.value))

    async def read_answers(self, count: int) -> int:
        return sum(1 for _ in self.node.stream("count", count))

    async def send(self, stream: Stream, numbers: range) -> None:
        publish = partial(self.node.publish, keep=True) if stream.keep else self.node.publish
        for number, topic in zip(numbers, self.topics, strict=False):
            publish(topic, stream.payload.make(number))

    async def receive(self, stream: Stream, arrived: Callable[[], object]) -> None:
        subscriptions = self._subscriptions_for(stream)
        for _ in range(stream.bursts):
            for subscription in subscriptions:
                for message in islice(subscription, stream.burst_length // len(subscriptions)):
                    _ = message.topic, message.value
            arrived()

    async def run_calls(self, calls: Calls) -> None:
        if calls.is_map:
            jobs = [*map(DICT.make, range(calls.count))]
            assert all(result.value for result in self.node.map("echo", jobs))
        else:
            _call_in_threads(calls, partial(self.node.call, "echo"))


class Zenoh(Program):
    """Peers over TLS, with the blocking calls, which are the binding's fastest. On one machine, they use no TLS."""

    is_blocking = True
    _port = 7447

    def __init__(self, site: Site) -> None:
        super().__init__(site)
        self.zenoh = importlib.import_module("zenoh")

    def _open(self, role: str, addresses: dict[int, str]) -> Any:
        site = self.site
        tls = {
            "root_ca_certificate": site.certificate,
            "listen_certificate": site.certificate,
            "listen_private_key": site.key,
        }
        scheme = "tcp" if site.is_one_machine else "tls"
        endpoints = [f"{scheme}/{address}:{self._port + number}" for number, address in addresses.items()]
        settings = {
            "scouting": {"multicast": {"enabled": False}, "gossip": {"enabled": False}},
            "listen": {"endpoints": []},
            role: {"endpoints": endpoints},
            # Real hosts would not share memory.
            "transport": {"shared_memory": {"enabled": site.is_one_machine}, "link": {"tls": tls}},
        }
        return self.zenoh.open(self.zenoh.Config.from_json5(json.dumps(settings)))

    async def open_sender(self, stack: AsyncExitStack) -> None:
        self.session = self._open("connect", dict(enumerate(self.site.receivers)))
        self.querier = self.session.declare_querier("echo")
        while (
            len(self.session.info.peers_zid()) < len(self.site.receivers)
            or not self.querier.matching_status.matching
        ):
            time.sleep(0.05)  # noqa: ASYNC251 - it runs without an event loop

    async def open_receiver(self, stack: AsyncExitStack) -> None:
        def answer_all(queries: Any) -> None:
            for query in queries:
                self._echo(query)

        self.session = self._open("listen", {self.number: "0.0.0.0"})
        self.counter = self.session.declare_queryable("count", self._count)
        self.samples = self.session.declare_subscriber("*/cell/*")
        threading.Thread(
            target=answer_all, args=(self.session.declare_queryable("echo"),), daemon=True
        ).start()

    @staticmethod
    def _echo(query: Any) -> None:
        with query:
            query.reply("echo", DICT.encode(DICT.decode(query.payload.to_bytes())))

    @staticmethod
    def _count(query: Any) -> None:
        with query:
            for number in range(DICT.decode(query.payload.to_bytes())):
                query.reply("count", DICT.encode(DICT.make(number)))

    async def read_answers(self, count: int) -> int:
        everything = self.zenoh.ConsolidationMode.NONE
        replies = self.session.get("count", payload=DICT.encode(count), consolidation=everything, timeout=60)
        return sum(1 for reply in replies if DICT.decode(reply.ok.payload.to_bytes()))

    def prepare(self, stream: Stream) -> None:
        declare = partial(
            self.session.declare_publisher, congestion_control=self.zenoh.CongestionControl.BLOCK
        )
        self.topics = cycle([declare(name) for name in stream.topic_names()])
        time.sleep(0.05)  # The declarations are not part of the measurement.

    async def send(self, stream: Stream, numbers: range) -> None:
        make, encode, *_ = stream.payload
        for number, publisher in zip(numbers, self.topics, strict=False):
            publisher.put(encode(make(number)))

    async def receive(self, stream: Stream, arrived: Callable[[], object]) -> None:
        decode = stream.payload.decode
        for _ in range(stream.bursts):
            for sample in islice(self.samples, stream.burst_length):
                _ = str(sample.key_expr), decode(sample.payload.to_bytes())
            arrived()

    def _call_and_wait(self, value: object) -> Any:
        return DICT.decode(self.querier.get(payload=DICT.encode(value)).recv().ok.payload.to_bytes())

    async def run_calls(self, calls: Calls) -> None:
        if not calls.is_map:
            _call_in_threads(calls, self._call_and_wait)
            return
        for number in range(calls.count // calls.in_flight):
            asked = [self.querier.get(payload=DICT.encode(DICT.make(number))) for _ in range(calls.in_flight)]
            for replies in asked:
                assert DICT.decode(replies.recv().ok.payload.to_bytes())["sequence"] == number


class _Inbox:
    """Passes items from zenoh's threads to a task. Items that arrive together share one wake-up of the event loop."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._items: deque[Any] = deque()
        self._arrived = asyncio.Event()

    def put(self, item: object) -> None:
        self._items.append(item)
        if len(self._items) == 1:
            self._loop.call_soon_threadsafe(self._arrived.set)

    async def get(self) -> Any:
        while not self._items:
            await self._arrived.wait()
            self._arrived.clear()
        return self._items.popleft()


class ZenohInAsyncio(Zenoh):
    """zenoh in an asyncio program. It has no API for that, so its callbacks pass everything to the event loop."""

    is_blocking = False
    _port = 7547

    async def open_receiver(self, stack: AsyncExitStack) -> None:
        loop = asyncio.get_running_loop()
        self.session = self._open("listen", {self.number: "0.0.0.0"})
        self.samples = _Inbox()
        self.declarations = [
            self.session.declare_queryable("count", partial(loop.call_soon_threadsafe, self._count)),
            self.session.declare_subscriber("*/cell/*", self.samples.put),
            self.session.declare_queryable("echo", partial(loop.call_soon_threadsafe, self._echo)),
        ]

    async def receive(self, stream: Stream, arrived: Callable[[], object]) -> None:
        decode = stream.payload.decode
        for _ in range(stream.bursts):
            for _ in range(stream.burst_length):
                sample = await self.samples.get()
                _ = str(sample.key_expr), decode(sample.payload.to_bytes())
            arrived()

    async def call(self, value: object) -> Any:
        loop = asyncio.get_running_loop()
        reply = loop.create_future()
        # By default, each handler gets a thread. That is best for streams, but up to triples the cost of a call.
        on_reply = self.zenoh.handlers.Callback(
            partial(loop.call_soon_threadsafe, reply.set_result), indirect=False
        )
        self.querier.get(on_reply, payload=DICT.encode(value))
        return DICT.decode((await reply).ok.payload.to_bytes())

    async def read_answers(self, count: int) -> int:
        replies = _Inbox()
        everything = self.zenoh.ConsolidationMode.NONE
        self.session.get(
            "count", replies.put, payload=DICT.encode(count), consolidation=everything, timeout=60
        )
        return sum([1 for _ in range(count) if DICT.decode((await replies.get()).ok.payload.to_bytes())])

    run_calls = Program.run_calls


class Nats(Program):
    """nats.py and one server, over TLS."""

    def __init__(self, site: Site) -> None:
        super().__init__(site)
        self.nats = importlib.import_module("nats")

    async def open_sender(self, stack: AsyncExitStack) -> None:
        tls = client_context(self.site.certificate, None, None)
        self.client = await self.nats.connect(f"tls://{self.site.broker}:{NATS_PORT}", tls=tls)

    async def open_receiver(self, stack: AsyncExitStack) -> None:
        async def answer(request: Any) -> None:
            await request.respond(DICT.encode(DICT.decode(request.data)))

        async def count(message: Any) -> None:
            _ = message.subject, self.decode(message.data)
            self.left -= 1
            if not self.left:
                self.has_burst.set()

        async def answer_often(request: Any) -> None:
            for number in range(DICT.decode(request.data)):
                await self.client.publish(request.reply, DICT.encode(DICT.make(number)))

        await self.open_sender(stack)
        await self.client.subscribe("count", cb=answer_often)
        self.has_burst = asyncio.Event()
        await self.client.subscribe("echo", cb=answer)
        await self.client.subscribe("*.cell.*", cb=count)
        await self.client.flush()

    def prepare(self, stream: Stream) -> None:
        self.topics = cycle([name.replace("/", ".") for name in stream.topic_names()])

    async def send(self, stream: Stream, numbers: range) -> None:
        publish, (make, encode, *_) = self.client.publish, stream.payload
        for number, subject in zip(numbers, self.topics, strict=False):
            await publish(subject, encode(make(number)))

    async def receive(self, stream: Stream, arrived: Callable[[], object]) -> None:
        # A stream with a rate does not wait for its bursts, so they may run together.
        lengths = [stream.count] if stream.rate else [stream.burst_length] * stream.bursts
        self.decode = stream.payload.decode
        for self.left in lengths:
            await self.has_burst.wait()
            self.has_burst.clear()
            arrived()

    async def call(self, value: object) -> Any:
        return DICT.decode((await self.client.request("echo", DICT.encode(value), timeout=60)).data)

    async def read_answers(self, count: int) -> int:
        inbox = self.client.new_inbox()
        answers = await self.client.subscribe(inbox, max_msgs=count)
        await self.client.publish("count", DICT.encode(count), reply=inbox)
        return sum([1 async for message in answers.messages if DICT.decode(message.data)])


PROGRAMS: dict[str, Callable[[Site], Program]] = {
    "covey": Covey,
    "zenoh": Zenoh,
    "zenoh-asyncio": ZenohInAsyncio,
    "nats": Nats,
    "covey-authority": partial(Covey, has_authority=True),
    "covey-blocking": CoveyBlocking,
}
