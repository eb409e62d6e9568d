"""Measures the CPU time of the usual ZeroMQ patterns on covey, next to pyzmq on libzmq (Linux only).

    python -m benchmarks.patterns [CASE ...] [--rounds 5] [--default-hwm]

Each figure is the CPU time of one process per message or request, in microseconds, with all threads and the kernel. In
brackets is its ratio to pyzmq on libzmq in the same round, so below 1 covey wins. Both are medians. Messages have two
frames, and the peers run on libzmq in another process, over loopback TCP.
"""

import argparse
import asyncio
import os
import signal
import sys
import threading
from collections.abc import Callable
from contextlib import ExitStack
from importlib.util import find_spec
from multiprocessing.connection import Connection
from statistics import median
from typing import Any

from benchmarks.fan_out.workers import Worker

import covey
import covey.pyzmq
from covey.tools.bench import sockets as adapters
from covey.tools.bench.cases import LOOPBACK
from tests.lan import Host, Lan

from . import cases
from .cases import CASES

_blocking = adapters.without_await(cases)
_BLOCKING_CASES = _blocking.CASES
_PROGRAMS = ("pyzmq on libzmq", "pyzmq on covey", "`covey.blocking`", "covey with asyncio")
_LIBZMQ, _BACKEND, _BLOCKING, _ASYNCIO = _PROGRAMS
_SMOKE_COUNT = 200
_WORKERS = "inproc://workers"


def _adapter(program: str, case: cases.Case) -> Any:
    if program == _ASYNCIO:
        return adapters.CoveySockets()
    if program == _BLOCKING:
        return adapters.BlockingSockets()
    if program == _BACKEND:
        covey.pyzmq.install()
    return adapters.ZmqAsyncio() if case.uses_zmq_asyncio else adapters.ZmqSockets()


def _open(adapter: Any, kind: str, *, is_limited: bool) -> Any:
    socket = adapter.open(kind) if is_limited else adapter.open_unlimited(kind)
    if kind == "sub":
        adapter.subscribe(socket, b"")
    if kind == "xpub":
        socket.xpub_verbose = True  # This tells how many subscribers have arrived.
    if kind == "xpub" and is_limited:
        socket.xpub_nodrop = True  # The round would otherwise wait for dropped messages.
    return socket


def _run_peers(pipe: Connection, name: str, endpoints: list[str]) -> None:
    case = _BLOCKING_CASES[name]
    adapter = adapters.ZmqSockets()
    sockets = [_open(adapter, kind, is_limited=False) for kind in case.peer_kinds * case.peer_count]
    for socket, endpoint in zip(sockets, endpoints * case.peer_count, strict=True):
        socket.connect(endpoint)
    if case.peer_kinds[0] == "xpub":
        sockets[0].recv()  # The subscription has arrived.
    while True:
        case.peer_role(sockets, pipe.recv())
        pipe.send("done")


def _run_measured(pipe: Connection, program: str, name: str, options: argparse.Namespace) -> Any:
    """Run a blocking program, or return the coroutine of an asynchronous one."""
    adapter = _adapter(program, CASES[name])
    if program == _ASYNCIO or CASES[name].uses_zmq_asyncio:
        return _run_with_asyncio(pipe, adapter, CASES[name], options)
    case = _BLOCKING_CASES[name]
    sockets = [_open(adapter, kind, is_limited=options.default_hwm) for kind in case.kinds]
    pipe.send([adapter.bind(socket, LOOPBACK) for socket in sockets])
    if case.worker_count:
        sockets.append(_open(adapter, "dealer", is_limited=options.default_hwm))
        adapter.bind(sockets[-1], _WORKERS)
    for _ in range(case.worker_count):
        worker = _open(adapter, "rep", is_limited=options.default_hwm)
        worker.connect(_WORKERS)
        threading.Thread(target=_blocking.echo, args=([worker], sys.maxsize), daemon=True).start()
    if case.role is None:
        library = sys.modules["covey.blocking" if program == _BLOCKING else "zmq"]
        threading.Thread(target=library.proxy, args=sockets, daemon=True).start()
    elif case.kinds == ("xpub",):
        for _ in range(case.peer_count):
            sockets[0].recv()
    while True:
        count = pipe.recv()
        if case.role is not None:
            case.role(sockets, count)
        pipe.send("done")


async def _run_with_asyncio(
    pipe: Connection, adapter: Any, case: cases.Case, options: argparse.Namespace
) -> None:
    sockets = [_open(adapter, kind, is_limited=options.default_hwm) for kind in case.kinds]
    pipe.send([await adapter.bind(socket, LOOPBACK) for socket in sockets])
    if case.worker_count:
        sockets.append(_open(adapter, "dealer", is_limited=options.default_hwm))
        await adapter.bind(sockets[-1], _WORKERS)
    workers = []
    for _ in range(case.worker_count):
        worker = _open(adapter, "rep", is_limited=options.default_hwm)
        await worker.connect(_WORKERS)
        workers.append(asyncio.create_task(cases.echo([worker], sys.maxsize)))
    if case.role is None:
        adapter.run_concurrently(covey.proxy, *sockets)
    elif case.kinds == ("xpub",):
        for _ in range(case.peer_count):
            await sockets[0].recv()
    while True:
        count = await asyncio.to_thread(pipe.recv)
        if case.role is not None:
            await case.role(sockets, count)
        pipe.send("done")


def _start(
    program: str, name: str, options: argparse.Namespace, host: Host, stack: ExitStack
) -> Callable[[], float]:
    """Start a program and its peers, and return a function that measures one round."""
    measured = Worker(host, _run_measured, program, name, options)
    stack.callback(measured.kill)
    peers = Worker(host, _run_peers, name, measured.receive())
    stack.callback(peers.kill)
    count = _SMOKE_COUNT if options.smoke else CASES[name].count

    def measure() -> float:
        before = measured.cpu_time()
        for worker in measured, peers:
            worker.send(count)
        for worker in measured, peers:
            worker.receive()
        return (measured.cpu_time() - before) / count * 1e6

    return measure


def _row(name: str, options: argparse.Namespace, host: Host) -> str:
    """Measure a case with each program that can run it, and return its row of the table."""
    case = CASES[name]
    needs_pyzmq = case.uses_zmq_asyncio or case.role is cases.poll
    programs = [program for program in _PROGRAMS if not (needs_pyzmq and program == _BLOCKING)]
    rounds = []
    with ExitStack() as stack:
        measures = {program: _start(program, name, options, host, stack) for program in programs}
        for number in range(1 + options.rounds):
            progress = f"round {number} of {options.rounds}" if number else "warming up"
            print(f"{name}: {progress}", file=sys.stderr)
            rounds.append({program: measure() for program, measure in measures.items()})
    del rounds[0]
    cells = dict.fromkeys(_PROGRAMS, "")
    for program in programs:
        used = median(one[program] for one in rounds)
        ratio = median(one[program] / one[_LIBZMQ] for one in rounds)
        cells[program] = f"{used:.1f} " if program == _LIBZMQ else f"{used:.1f} ({ratio:.2f}) "
    return f"| {case.title} | " + "| ".join(cells.values()) + "|"


def main() -> None:
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.patterns",
        description=__doc__,
        formatter_class=argparse.RawTextHelpFormatter,
    )
    parser.add_argument("cases", nargs="*", metavar="CASE", help=f"default: all of {', '.join(CASES)}")
    parser.add_argument("--rounds", type=int, default=5, help="after one that warms up; default: %(default)s")
    parser.add_argument(
        "--default-hwm",
        action="store_true",
        help="keep the high-water marks; a publisher then waits for room",
    )
    parser.add_argument(
        "--smoke", action="store_true", help="send little, only to check that the programs run"
    )
    options = parser.parse_args()
    if unknown := {*options.cases} - {*CASES}:
        parser.error(f"unknown case: {', '.join(sorted(unknown))}; choose from {', '.join(CASES)}")
    if options.rounds < 1:
        parser.error("--rounds must be at least 1")
    if find_spec("zmq") is None:
        parser.error("pyzmq is missing; run `pip install --group interop`")
    os.environ.pop("PYZMQ_BACKEND", None)  # The baseline and the peers must use libzmq.
    with Lan(1) as lan:
        rows = [_row(name, options, lan.hosts[0]) for name in options.cases or CASES]
    print(f"| case | {' | '.join(_PROGRAMS)} |", "| --- |" + " ---: |" * len(_PROGRAMS), *rows, sep="\n")


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # This kills the workers, too.
    try:
        main()
    except KeyboardInterrupt:
        sys.exit(130)
