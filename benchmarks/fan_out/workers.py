"""The processes of a run. Each is forked, moves to its host, and takes commands through a pipe."""

import asyncio
import json
import math
import multiprocessing
import signal
import statistics
import struct
import subprocess
import time
from collections.abc import Callable, Coroutine
from contextlib import suppress
from functools import partial
from multiprocessing.connection import Connection
from typing import Any, NamedTuple

from tests.lan import Host
from tests.lan.unprivileged import limit_socket_buffers
from tests.waiting import until

from .programs import Program, Publish

_HEADER = struct.Struct("=qd")
"""A message's number, and the time at which it was due. All hosts share the monotonic clock."""
_GREETING = _HEADER.pack(-1, 0)
_GREETING_INTERVAL = 0.25
_TIMEOUT = 120.0
_DRAIN_TIME = 3.0
"""Seconds that a subscriber waits for missing messages after the last one was published."""


class Load(NamedTuple):
    """A stream of messages."""

    size: int
    rate: int
    """Messages per second; 0 for as many as the subscribers accept."""
    warm_up: float = 2.0
    """Seconds before the measurement begins."""
    seconds: float = 4.0


class Sent(NamedTuple):
    """What the publisher did during one phase of a load."""

    numbers: range
    began: float
    ended: float
    cpu_time: float
    wire_bytes: int


class Received(NamedTuple):
    """What one subscriber received."""

    rate: float
    """Messages per second during the measurement."""
    median_delay: float
    max_delay: float
    lost: int
    """Messages that had not arrived in the end, including those of the warm-up."""


def cpu_time_of(pid: int) -> float:
    """Return the CPU seconds that a process has used, including its threads that have ended."""
    return time.clock_gettime(~pid << 3 | 2)  # This is the clock that clock_getcpuclockid(3) returns.


class Worker:
    """A process that runs `main(pipe, *arguments)` on a host."""

    def __init__(
        self, host: Host, main: Callable[..., Coroutine[Any, Any, None] | None], *arguments: object
    ) -> None:
        self._pipe, pipe = multiprocessing.Pipe()

        def run() -> None:
            signal.signal(signal.SIGINT, signal.SIG_IGN)  # The parent ends its workers.
            signal.signal(signal.SIGTERM, signal.SIG_DFL)
            limit_socket_buffers()
            with host.inside():
                if (coroutine := main(pipe, *arguments)) is not None:
                    asyncio.run(coroutine)

        self._process = multiprocessing.get_context("fork").Process(target=run, daemon=True)
        self._process.start()
        self.pid: int = self._process.pid or 0
        pipe.close()

    def send(self, order: object) -> None:
        """Send an order."""
        self._pipe.send(order)

    def receive(self) -> Any:
        """Return the next report. Raises TimeoutError or EOFError if there is none."""
        if not self._pipe.poll(_TIMEOUT):
            raise TimeoutError(f"a process has not reported for {_TIMEOUT:.0f} s")
        return self._pipe.recv()

    def cpu_time(self) -> float:
        """Return the CPU seconds used by its threads."""
        return cpu_time_of(self.pid)

    def kill(self) -> None:
        """End the process."""
        self._process.kill()
        self._process.join()
        self._pipe.close()


async def publish(pipe: Connection, program: Program, loads: tuple[Load, ...]) -> None:
    """Greet the subscribers until told to begin. Then report a `Sent` for each warm-up and each measurement."""
    async with program.publisher(waits=not loads[0].rate) as send:
        while not pipe.poll():
            await send(_GREETING)
            await asyncio.sleep(_GREETING_INTERVAL)
        number = 0
        for load in loads:
            await asyncio.to_thread(pipe.recv)
            pipe.send("begun")
            for seconds in (load.warm_up, load.seconds):
                sent = await _stream(send, load, seconds, number)
                number = sent.numbers.stop
                pipe.send(sent)
        await asyncio.to_thread(pipe.recv)


async def _stream(send: Publish, load: Load, seconds: float, first: int) -> Sent:
    padding, count, wire_bytes = bytes(load.size - _HEADER.size), 0, await _wire_bytes()
    began, cpu_time = time.monotonic(), time.process_time()
    while (now := time.monotonic()) < began + seconds:
        due = began + count / load.rate if load.rate else now
        await send(_HEADER.pack(first + count, due) + padding)
        count += 1
        if load.rate:
            await asyncio.sleep(began + count / load.rate - time.monotonic())
    cpu_time = time.process_time() - cpu_time
    return Sent(range(first, first + count), began, now, cpu_time, await _wire_bytes() - wire_bytes)


async def _wire_bytes() -> int:
    """Return the bytes sent so far. Unlike the interface, its queue counts the headers of offloaded segments."""
    # A publisher that blocked its event loop here would lose its feed.
    output = await asyncio.to_thread(
        subprocess.check_output, ["tc", "-s", "-j", "qdisc", "show", "dev", "eth0"]
    )
    return int(json.loads(output)[0]["bytes"])


async def subscribe(pipe: Connection, program: Program, publisher: str) -> None:
    """Report the first greeting. Then answer each pair of `Sent`, warm-up and measurement, with a `Received`."""
    arrivals: dict[int, tuple[float, float]] = {}

    def on_message(data: bytes) -> None:
        number, due = _HEADER.unpack_from(data)
        arrivals[number] = (due, time.monotonic())

    async with program.subscriber(publisher, on_message):
        await until(lambda: arrivals, timeout=_TIMEOUT, interval=0.1)
        pipe.send("ready")
        while True:
            warm_up, measured = await asyncio.to_thread(pipe.recv)
            with suppress(TimeoutError):
                has_last = partial(arrivals.__contains__, measured.numbers[-1])
                await until(has_last, timeout=_DRAIN_TIME, interval=0.1)
            pipe.send(_evaluate(arrivals.copy(), warm_up, measured))


def _evaluate(arrivals: dict[int, tuple[float, float]], warm_up: Sent, measured: Sent) -> Received:
    in_time = sum(measured.began <= at < measured.ended for _, at in arrivals.values())
    delays = [at - due for number, (due, at) in arrivals.items() if number in measured.numbers] or [math.inf]
    lost = sum(number not in arrivals for number in range(warm_up.numbers.start, measured.numbers.stop))
    return Received(in_time / (measured.ended - measured.began), statistics.median(delays), max(delays), lost)
