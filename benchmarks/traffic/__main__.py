"""Measures the CPU time of ordinary traffic between hosts: covey next to zenoh and NATS (Linux only).

    python -m benchmarks.traffic [CASE ...] [--programs covey,zenoh,covey-blocking] [--rounds 5]

Each figure is the CPU time of sender, receivers and any broker per message or call, in microseconds, with all threads
and the kernel. In brackets is its ratio to the first program in the same round, so above 1 the first program wins.
Both are medians. All programs encrypt, and all use MessagePack for values. The others send arrays without a shape, and
pydantic models as JSON. With `--one-machine`, all processes share a host and its memory, and only covey encrypts.
Only covey divides the cases `N-subscriptions` among that many disjoint subscriptions; compare those rows.
"""

import argparse
import asyncio
import os
import signal
import statistics
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import AsyncExitStack, ExitStack
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any

from benchmarks.fan_out.workers import Worker, cpu_time_of

from covey.mqtt.tls import own_certificate
from tests.lan import Host, Lan

from .cases import CASES, LARGE_CASES, Answers, Calls, Stream, shortened
from .programs import NATS_PORT, PROGRAMS, Program, Site


def _run(pipe: Connection, main: Callable[..., Any], program: Program, acks: int) -> Any:
    """Return an end's coroutine. That of a blocking program never suspends, and runs without an event loop."""
    coroutine = main(pipe, program, acks)
    return coroutine.send(None) if program.is_blocking else coroutine


async def _readable(program: Program, descriptor: int) -> None:
    if program.is_blocking:
        return  # The read itself waits.
    loop, is_readable = asyncio.get_running_loop(), asyncio.Event()
    loop.add_reader(descriptor, is_readable.set)
    await is_readable.wait()
    loop.remove_reader(descriptor)


async def _next_order(program: Program, pipe: Connection) -> Any:
    await _readable(program, pipe.fileno())
    return pipe.recv()


async def _send(pipe: Connection, program: Program, acks: int) -> None:
    async with AsyncExitStack() as stack:
        await program.open_sender(stack)
        while True:
            pipe.send("idle")
            case = CASES[await _next_order(program, pipe)]
            if isinstance(case, Stream):
                program.prepare(case)
            pipe.send("prepared")
            await _next_order(program, pipe)
            if isinstance(case, Calls):
                await program.run_calls(case)
            elif isinstance(case, Answers):
                assert await program.read_answers(case.count) == case.count
            else:
                await _send_stream(program, case, acks)


async def _send_stream(program: Program, stream: Stream, acks: int) -> None:
    for first in range(0, stream.count, stream.burst_length):
        await program.send(stream, range(first, first + stream.burst_length))
        if not stream.rate:
            for _ in range(stream.receivers):
                await _readable(program, acks)
                os.read(acks, 1)
        elif program.is_blocking:
            time.sleep(1 / stream.rate)  # noqa: ASYNC251 - such a program has no event loop to wake up
        else:
            await asyncio.sleep(1 / stream.rate)


async def _receive(pipe: Connection, program: Program, acks: int) -> None:
    async with AsyncExitStack() as stack:
        await program.open_receiver(stack)
        while True:
            pipe.send("idle")
            case = CASES[await _next_order(program, pipe)]
            pipe.send("prepared")
            if isinstance(case, Stream):
                await program.receive(case, int if case.rate else lambda: os.write(acks, b"."))


def _hosts(lan: Lan, *, is_one_machine: bool) -> list[Host]:
    """Return the hosts of the sender, the broker and the receivers."""
    return [lan.hosts[0] if is_one_machine else host for host in lan.hosts]


def _start(name: str, site: Site, lan: Lan, stack: ExitStack) -> Callable[[str], float]:
    """Start a program's processes, and return a function that measures a case."""
    program, acks, pids, workers = PROGRAMS[name](site), os.pipe(), [], []
    sender, broker, *receivers = _hosts(lan, is_one_machine=site.is_one_machine)
    if name == "nats":
        options = [
            "--port",
            str(NATS_PORT),
            "--log",
            os.devnull,
            "--tlscert",
            site.certificate,
            "--tlskey",
            site.key,
        ]
        pids.append(broker.popen(["nats-server", "--tls", *options]).pid)
        broker.shell(f"until ss -Hltn sport = {NATS_PORT} | grep -q .; do sleep 0.05; done")
    for host, main, ack in (*((host, _receive, acks[1]) for host in receivers), (sender, _send, acks[0])):
        program.number = len(workers)
        workers.append(worker := Worker(host, _run, main, program, ack))
        stack.callback(worker.kill)
        pids.append(worker.pid)
        worker.receive()

    def measure(case: str) -> float:
        for worker in workers:
            worker.send(case)
            worker.receive()
        before = sum(map(cpu_time_of, pids))
        workers[-1].send("begin")
        for worker in workers:
            worker.receive()
        return (sum(map(cpu_time_of, pids)) - before) / CASES[case].count * 1e6

    return measure


def _compare(names: list[str], cases: list[str], round_count: int, *, is_one_machine: bool) -> None:
    """Print a row for each of the cases, which have the same number of receivers."""
    with (
        Lan(2 + CASES[cases[0]].receivers) as lan,
        tempfile.TemporaryDirectory() as folder,
        ExitStack() as stack,
    ):
        addresses = [host.address for host in _hosts(lan, is_one_machine=is_one_machine)[1:]]
        site = Site(
            Path(folder), addresses[1:], addresses[0], *own_certificate(folder, addresses), is_one_machine
        )
        programs = [_start(name, site, lan, stack) for name in names]
        for case in cases:
            _warm_up, *rounds = ([measure(case) for measure in programs] for _ in range(1 + round_count))
            times = [statistics.median(column) for column in zip(*rounds, strict=True)]
            ratios = [statistics.median(row[at] / row[0] for row in rounds) for at in range(len(names))]
            cells = [f"{used:.1f} ({ratio:.2f})" for used, ratio in zip(times, ratios, strict=True)]
            print(f"| {case} | {times[0]:.1f} |", *(f"{cell} |" for cell in cells[1:]), flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument(
        "cases",
        nargs="*",
        metavar="CASE",
        help=f"default: all of {', '.join(CASES)}; there are also {', '.join(LARGE_CASES)}",
    )
    parser.add_argument(
        "--programs", default="covey,zenoh,zenoh-asyncio,nats", help=f"of {', '.join(PROGRAMS)}"
    )
    parser.add_argument("--rounds", type=int, default=5, help="after one that warms up; default: %(default)s")
    parser.add_argument(
        "--smoke", action="store_true", help="send little, only to check that the programs run"
    )
    parser.add_argument("--one-machine", action="store_true", help="run all processes on one host")
    arguments = parser.parse_args()
    cases = arguments.cases or [*CASES]
    CASES.update(LARGE_CASES)
    if arguments.smoke:
        CASES.update({name: shortened(case) for name, case in CASES.items()})
    names = arguments.programs.split(",")
    if unknown := {*arguments.cases} - {*CASES} | {*names} - {*PROGRAMS}:
        parser.error(f"unknown case or program: {', '.join(sorted(unknown))}")
    print("| case |", " | ".join(names), "|\n|", "--- | " * len(names) + "--- |")
    try:
        for receivers in sorted({CASES[case].receivers for case in cases}):
            _compare(
                names,
                [case for case in cases if CASES[case].receivers == receivers],
                max(1, arguments.rounds),
                is_one_machine=arguments.one_machine,
            )
    except ImportError as error:
        parser.error(f"{error}; run `pip install --group interop`, or choose others with --programs")


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the workers are killed too
    try:
        main()
    except KeyboardInterrupt:
        sys.exit(130)
