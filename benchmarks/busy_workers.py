"""Measures how long calls wait for a worker: covey next to a NATS queue group (Linux only).

    python -m benchmarks.busy_workers [PROGRAM ...] [--workers 4] [--callers 8] [--seconds 40] [--load 0.7]

Each worker is a process that does one job at a time. Most jobs take 10 ms, and one in 50 takes 2 s. The callers know
nothing of each other, and call at random times, which are the same for all programs. In brackets is the ratio to one
ideal first-in, first-out queue with the measured arrivals and durations. Only covey encrypts.
"""

import argparse
import asyncio
import heapq
import importlib
import os
import random
import signal
import statistics
import sys
import time
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, ExitStack
from multiprocessing.connection import Connection
from typing import Any, NamedTuple

import msgspec
from benchmarks.fan_out.workers import Worker

import covey
from tests.lan import Lan

PROGRAMS = ("covey", "nats")
_SHORT = 0.01
_LONG = 2.0
_LONG_SHARE = 0.02
_TIMEOUT = 120.0
_NATS_PORT = 4222

Call = Callable[[float], Awaitable[list[float]]]
"""Has a worker spend seconds on a job, and returns when it began and ended. All hosts share the monotonic clock."""


class Run(NamedTuple):
    """What all processes need to know."""

    program: str
    workers: int
    callers: int
    seconds: float
    load: float
    seed: int
    broker: str
    secret: covey.Secret


class Job(NamedTuple):
    """The times of one call."""

    arrived_at: float
    began_at: float
    ended_at: float


async def _work(seconds: float) -> list[float]:
    began_at = time.monotonic()
    await asyncio.sleep(seconds)
    return [began_at, time.monotonic()]


async def _connect_nats(run: Run) -> Any:
    return await importlib.import_module("nats").connect(f"nats://{run.broker}:{_NATS_PORT}")


async def _serve(pipe: Connection, run: Run) -> None:
    async def answer(call: covey.Call) -> list[float]:
        return await _work(call.value)

    async def respond(request: Any) -> None:
        await request.respond(msgspec.msgpack.encode(await _work(msgspec.msgpack.decode(request.data))))

    async with AsyncExitStack() as stack:
        if run.program == "covey":
            node = await stack.enter_async_context(covey.Node(f"worker{os.getpid()}", secret=run.secret))
            await stack.enter_async_context(node.serve("work", answer, limit=1))
        else:
            client = await _connect_nats(run)
            await client.subscribe("work", queue="workers", cb=respond)  # It gets one message at a time.
            await client.flush()
        pipe.send("ready")
        await asyncio.Event().wait()


async def _open_caller(run: Run, name: str, stack: AsyncExitStack) -> Call:
    if run.program == "covey":
        node = await stack.enter_async_context(covey.Node(name, secret=run.secret))
        await node.wait_for_service("work", run.workers, timeout=_TIMEOUT)
        return lambda seconds: node.call("work", seconds, timeout=_TIMEOUT)
    client = await _connect_nats(run)
    stack.push_async_callback(client.close)

    async def request(seconds: float) -> Any:
        reply = await client.request("work", msgspec.msgpack.encode(seconds), timeout=_TIMEOUT)
        return msgspec.msgpack.decode(reply.data)

    return request


async def _submit(call: Call, seconds: float) -> Job:
    arrived_at = time.monotonic()
    return Job(arrived_at, *await call(seconds))


async def _call(pipe: Connection, run: Run) -> None:
    """Report each job as it ends, and then None."""
    rate = run.load * run.workers / (_SHORT + _LONG_SHARE * (_LONG - _SHORT))
    chance = random.Random(run.seed)
    async with AsyncExitStack() as stack:
        callers = [await _open_caller(run, f"caller{number}", stack) for number in range(run.callers)]
        for call in callers:  # This opens the connections.
            await asyncio.gather(*[call(_SHORT) for _ in range(run.workers)])
        due = time.monotonic()
        async with asyncio.TaskGroup() as tasks:
            for _ in range(max(2, round(rate * run.seconds))):
                due += chance.expovariate(rate)
                await asyncio.sleep(due - time.monotonic())
                seconds = _LONG if chance.random() < _LONG_SHARE else _SHORT
                job = tasks.create_task(_submit(chance.choice(callers), seconds))
                job.add_done_callback(lambda done: pipe.send(done.result()))
        await asyncio.sleep(0)  # The last report is still due.
        pipe.send(None)


def measure(program: str, arguments: argparse.Namespace) -> list[Job]:
    """Run a program on a new network, and return its jobs."""
    with Lan(3) as lan, ExitStack() as stack:
        calling, serving, broker = lan.hosts
        sizes = arguments.workers, arguments.callers, arguments.seconds, arguments.load
        run = Run(program, *sizes, arguments.seed, broker.address, covey.Secret.generate())
        if program == "nats":
            broker.popen(["nats-server", "--port", str(_NATS_PORT), "--log", os.devnull])
            broker.shell(f"until ss -Hltn sport = {_NATS_PORT} | grep -q .; do sleep 0.05; done")
        for _ in range(run.workers):
            worker = Worker(serving, _serve, run)
            stack.callback(worker.kill)
            worker.receive()
        callers = Worker(calling, _call, run)
        stack.callback(callers.kill)
        return list(iter(callers.receive, None))


def ideal_waits(jobs: list[Job], workers: int) -> list[float]:
    """Return how long the jobs would have waited in one queue."""
    free_at = [0.0] * workers
    waits = []
    for job in sorted(jobs):
        began_at = max(job.arrived_at, heapq.heappop(free_at))
        heapq.heappush(free_at, began_at + job.ended_at - job.began_at)
        waits.append(began_at - job.arrived_at)
    return waits


def _figures(waits: list[float]) -> tuple[float, float]:
    return statistics.mean(waits), statistics.quantiles(waits, n=100, method="inclusive")[98]


def _cell(wait: float, ideal: float) -> str:
    ratio = f" ({wait / ideal:.1f})" if ideal else ""
    return f"{1000 * wait:.0f} ms{ratio}"


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("programs", nargs="*", metavar="PROGRAM", help=f"default: {', '.join(PROGRAMS)}")
    parser.add_argument("--workers", type=int, default=4, help="default: %(default)s")
    parser.add_argument("--callers", type=int, default=8, help="default: %(default)s")
    parser.add_argument("--seconds", type=float, default=40, help="default: %(default)s")
    parser.add_argument(
        "--load", type=float, default=0.7, help="how busy the workers are; default: %(default)s"
    )
    parser.add_argument("--seed", type=int, default=1, help="of the arrivals; default: %(default)s")
    arguments = parser.parse_args()
    if unknown := {*arguments.programs} - {*PROGRAMS}:
        parser.error(f"unknown program: {', '.join(sorted(unknown))}")
    if not all(
        size > 0 for size in (arguments.workers, arguments.callers, arguments.seconds, arguments.load)
    ):
        parser.error("--workers, --callers, --seconds and --load must be above 0")
    print("| program | mean wait | 99th percentile |\n| --- | ---: | ---: |")
    for program in arguments.programs or PROGRAMS:
        jobs = measure(program, arguments)
        measured = _figures([job.began_at - job.arrived_at for job in jobs])
        ideal = _figures(ideal_waits(jobs, arguments.workers))
        print("|", " | ".join([program, *map(_cell, measured, ideal, strict=False)]), "|", flush=True)


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the workers are killed too
    try:
        main()
    except KeyboardInterrupt:
        sys.exit(130)
