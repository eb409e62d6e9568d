"""The publisher and the subscriber of each program, with reliable delivery where the program offers it."""

import asyncio
import importlib
import json
import os
import threading
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from dataclasses import dataclass
from functools import partial
from typing import Any, Protocol

import covey
from covey.mesh import preload
from tests.lan.unprivileged import MAX_BUFFER_SIZE

Publish = Callable[[bytes], Awaitable[object]]
OnMessage = Callable[[bytes], None]

_TOPIC = "camera"
_CDR_HEADER = b"\0\1\0\0"


class Program(Protocol):
    """A middleware. It is created before the processes fork, so that they share its imports."""

    def publisher(self, *, waits: bool) -> AbstractAsyncContextManager[Publish]:
        """Start publishing; with `waits`, slow subscribers slow the publisher down."""

    def subscriber(self, publisher: str, on_message: OnMessage) -> AbstractAsyncContextManager[None]:
        """Start receiving from the host with the address `publisher`."""


class Covey:
    """A secret mesh with default arguments, apart from `options`."""

    def __init__(self, **options: Any) -> None:
        # Otherwise all nodes would import these on the same two cores, just as the first load begins.
        for name in (*preload.CONNECTING, *preload.PROTECTED, *preload.BULK_CIPHERS, *preload.MDNS):
            importlib.import_module(name)
        self._node = partial(covey.Node, secret=covey.Secret.generate(), **options)

    @asynccontextmanager
    async def publisher(self, *, waits: bool) -> AsyncIterator[Publish]:
        """See `Program`."""
        async with self._node() as node:
            yield lambda data: node.publish(_TOPIC, data, wait=waits)

    @asynccontextmanager
    async def subscriber(self, publisher: str, on_message: OnMessage) -> AsyncIterator[None]:
        """See `Program`."""

        async def read() -> None:
            async for message in messages:
                on_message(message.data)

        async with self._node() as node, node.subscribe(_TOPIC) as messages:
            reader = asyncio.create_task(read())
            yield
            reader.cancel()


class CycloneDds:
    """Cyclone DDS without encryption: reliable, and keeping all samples."""

    def __init__(self) -> None:
        self._dds = {
            name: importlib.import_module(f"cyclonedds.{name}")
            for name in ("core", "domain", "idl", "pub", "sub", "topic")
        }
        idl = self._dds["idl"]

        @dataclass
        class Sample(idl.IdlStruct, typename="Sample"):
            """Encodes its own CDR, because the binding would convert the payload byte by byte."""

            __annotations__ = {"data": idl.types.sequence[idl.types.uint8]}

            def serialize(self, **_options: object) -> bytes:
                return _CDR_HEADER + len(self.data).to_bytes(4, "little") + self.data

            @classmethod
            def deserialize(cls, data: bytes, **_options: object) -> Sample:
                return cls(data[len(_CDR_HEADER) + 4 :])

        self._sample = Sample

    def _open(self, kind: Callable[..., Any], **options: Any) -> Any:
        core = self._dds["core"]
        os.environ["CYCLONEDDS_URI"] = (
            f'<Internal><SocketReceiveBufferSize max="{MAX_BUFFER_SIZE}B"/></Internal>'
        )
        participant = self._dds["domain"].DomainParticipant()
        qos = core.Qos(core.Policy.Reliability.Reliable(10**9), core.Policy.History.KeepAll)
        return kind(participant, self._dds["topic"].Topic(participant, _TOPIC, self._sample), qos, **options)

    @asynccontextmanager
    async def publisher(self, *, waits: bool) -> AsyncIterator[Publish]:
        """See `Program`."""
        writer = self._open(self._dds["pub"].DataWriter)

        async def publish(data: bytes) -> None:
            with suppress(self._dds["core"].DDSException):  # A write that times out counts as lost.
                writer.write(self._sample(data))

        yield publish

    @asynccontextmanager
    async def subscriber(self, publisher: str, on_message: OnMessage) -> AsyncIterator[None]:
        """See `Program`."""

        def read(reader: Any) -> None:
            while samples := reader.take(16):
                for sample in samples:
                    if isinstance(sample, self._sample):
                        on_message(sample.data)

        listener = self._dds["core"].Listener(on_data_available=read)
        _reader = self._open(self._dds["sub"].DataReader, listener=listener)
        yield


class Lcm:
    """LCM, which neither encrypts nor repairs."""

    def __init__(self) -> None:
        url = f"udpm://239.255.76.67:7667?ttl=1&recv_buf_size={MAX_BUFFER_SIZE}"
        self._open = partial(importlib.import_module("lcm").LCM, url)

    @asynccontextmanager
    async def publisher(self, *, waits: bool) -> AsyncIterator[Publish]:
        """See `Program`."""
        lcm = self._open()

        async def publish(data: bytes) -> None:
            lcm.publish(_TOPIC, data)

        yield publish

    @asynccontextmanager
    async def subscriber(self, publisher: str, on_message: OnMessage) -> AsyncIterator[None]:
        """See `Program`."""
        lcm = self._open()
        lcm.subscribe(_TOPIC, lambda _channel, data: on_message(data)).set_queue_capacity(0)

        def read() -> None:
            while True:
                lcm.handle()

        threading.Thread(target=read, daemon=True).start()
        yield


class Zenoh:
    """zenoh over TCP without encryption; each subscriber connects to the publisher only."""

    def __init__(self) -> None:
        self._zenoh = importlib.import_module("zenoh")

    def _open(self, role: str, address: str) -> Any:
        settings = {
            "scouting": {"multicast": {"enabled": False}, "gossip": {"enabled": False}},
            # The hosts share a kernel, so zenoh would bypass the network.
            "transport": {"shared_memory": {"enabled": False}},
            role: {"endpoints": [f"tcp/{address}:7447"]},
        }
        return self._zenoh.open(self._zenoh.Config.from_json5(json.dumps(settings)))

    @asynccontextmanager
    async def publisher(self, *, waits: bool) -> AsyncIterator[Publish]:
        """See `Program`."""
        with self._open("listen", "0.0.0.0") as session:
            writer = session.declare_publisher(_TOPIC, congestion_control=self._zenoh.CongestionControl.BLOCK)

            async def publish(data: bytes) -> None:
                writer.put(data)

            yield publish

    @asynccontextmanager
    async def subscriber(self, publisher: str, on_message: OnMessage) -> AsyncIterator[None]:
        """See `Program`."""
        with self._open("connect", publisher) as session:
            session.declare_subscriber(_TOPIC, lambda sample: on_message(sample.payload.to_bytes()))
            yield


PROGRAMS: dict[str, Callable[[], Program]] = {
    "covey": Covey,
    "covey-tcp": partial(Covey, multicast=False),
    "cyclonedds": CycloneDds,
    "lcm": Lcm,
    "zenoh": Zenoh,
}
