"""Measures what a working fleet costs, with covey and with zenoh.

Each robot publishes its telemetry and subscribes to its commands. A dashboard subscribes to all telemetry, and sends
each robot a command. That needs two connections for each robot. The column "covey, idle" is the floor: the same nodes
only meet. Each node is a forked process on its own host of a test network, which no packet can leave. covey's mesh has
a secret; zenoh's is not encrypted. In the column "zenoh, clients", the robots are given the dashboard's address, and
do not discover or watch each other.

With --idle, the nodes only meet, so that the figures at rest are those of a small mesh without traffic. covey then also
runs with its default discovery, which adds mDNS to the beacons.

The start lasts until every node has its peers and its messages, and five seconds more, in which covey closes the
connections that it made while the mesh was small. With --idle, it is twenty seconds more, because mDNS repeats its
first queries for fifteen. The exit status is 1 if a program does not get that far.
"""

import argparse
import asyncio
import json
import os
import select
import signal
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from functools import partial
from importlib import import_module
from math import comb
from pathlib import Path
from statistics import median
from typing import Any

import covey
from covey.mesh import preload
from covey.system.limits import raise_file_limit
from tests.lan import Host, Lan, LanUnavailable, isolate

from .cluster.network import SUBNET, Network
from .cluster.programs import Process, fork

_READY = b"ready\n"
_ESTABLISHED = "01"
"""The state of a connection in /proc/net/tcp."""
_REPEAT_INTERVAL = 0.25
_ZENOH_PORT = 7447
_Program = Callable[[int, Sequence[Host]], None]
"""Runs a node, given its number and the hosts of the fleet. The first node is the dashboard."""


async def work(node: covey.Node, number: int, size: int) -> None:
    """Subscribe and publish as the dashboard (number 0) or as a robot, and return once its messages have arrived."""
    if number:
        commands = await node.subscribe(f"robot/{number}/command", exact=True).__aenter__()
        await node.publish(f"robot/{number}/telemetry", {"battery": 0.9}, keep=True)
        await anext(commands)
        return
    telemetry = await node.subscribe("robot/*/telemetry").__aenter__()
    for _ in range(1, size):
        await anext(telemetry)
    for robot in range(1, size):
        await node.publish(f"robot/{robot}/command", "go")


def _run_covey(number: int, hosts: Sequence[Host], *, works: bool, **options: Any) -> None:
    size = len(hosts)

    async def run() -> None:
        async with covey.Node(f"node{number}", **options) as node:
            if works:
                await work(node, number, size)
            await node.wait_for_peers(size - 1)
            os.write(1, _READY)
            await asyncio.Event().wait()

    asyncio.run(run())


def _open_zenoh(address: str, router: str | None) -> Any:
    """Open a peer that finds the others by itself, or else the router at that address or one of its clients."""
    import zenoh

    settings: dict[str, Any] = {"transport": {"shared_memory": {"enabled": False}}}
    endpoints = {"endpoints": [f"tcp/{router or address}:{_ZENOH_PORT}"]}
    if router is None:
        settings["listen"] = endpoints
    elif router == address:
        settings |= {"mode": "router", "listen": endpoints}
    else:  # The router may still be starting.
        settings |= {"mode": "client", "connect": endpoints | {"timeout_ms": -1}}
    if router is not None:
        settings["scouting"] = {"multicast": {"enabled": False}}
    return zenoh.open(zenoh.Config.from_json5(json.dumps(settings)))


def _run_idle_zenoh(number: int, hosts: Sequence[Host]) -> None:
    with _open_zenoh(hosts[number].address, None) as session:
        while len(session.info.peers_zid()) < len(hosts) - 1:
            time.sleep(_REPEAT_INTERVAL)
        os.write(1, _READY)
        signal.pause()


def _run_zenoh(number: int, hosts: Sequence[Host], *, has_router: bool) -> None:
    """Run a node. zenoh keeps no values, so it repeats its messages until SIGUSR1 says that all nodes are ready."""
    size = len(hosts)
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
    pattern = f"robot/{number}/command" if number else "robot/*/telemetry"
    topics = [f"robot/{number}/telemetry"] if number else [f"robot/{one}/command" for one in range(1, size)]
    heard: set[str] = set()
    is_ready = False
    with _open_zenoh(hosts[number].address, hosts[0].address if has_router else None) as session:
        session.declare_subscriber(pattern, lambda sample: heard.add(str(sample.key_expr)))
        while signal.sigtimedwait([signal.SIGUSR1], _REPEAT_INTERVAL) is None:
            for topic in topics:
                session.put(topic, b"1")
            has_messages = len(heard) >= (1 if number else size - 1)
            if has_messages and not is_ready and (has_router or len(session.info.peers_zid()) >= size - 1):
                is_ready = True
                os.write(1, _READY)
        signal.pause()


def _start(program: _Program, number: int, hosts: Sequence[Host]) -> Process:
    def main() -> None:
        signal.signal(signal.SIGUSR1, signal.SIG_IGN)
        with hosts[number].inside():
            program(number, hosts)

    return fork(main)


def _wait_until_ready(processes: Sequence[Process], timeout: float) -> None:
    deadline = time.monotonic() + timeout
    for number, process in enumerate(processes):
        output = b""
        while _READY not in output:
            is_readable = select.select([process.output], [], [], max(0.0, deadline - time.monotonic()))[0]
            if not is_readable or not (data := os.read(process.output, 1 << 16)):
                sys.exit(f"node {number} lacks peers or messages. {output.decode(errors='replace')}")
            output += data


def _cpu_time(processes: Sequence[Process]) -> float:
    # This is the id of a process's CPU clock, as `clock_getcpuclockid` computes it.
    return sum(time.clock_gettime(~process.pid << 3 | 2) for process in processes)


def _packets(network: Network) -> int:
    return sum(traffic.packets_sent for traffic in network.traffic().values())


def _count_connections(process: Process) -> int:
    tables = (Path(f"/proc/{process.pid}/net/{name}") for name in ("tcp", "tcp6"))
    rows = [line.split() for table in tables if table.exists() for line in table.read_text().splitlines()]
    return sum(row[3] == _ESTABLISHED for row in rows)


def _measure(program: _Program, network: Network, arguments: argparse.Namespace) -> dict[str, float]:
    """Run a fleet, and return its column of the table."""
    size = arguments.nodes
    packets_before = _packets(network)
    processes: list[Process] = []
    try:
        for number in range(size):
            processes.append(_start(program, number, network.hosts))
            time.sleep(1 / size)
        _wait_until_ready(processes, arguments.timeout)
        for process in processes:
            process.send_signal(signal.SIGUSR1)
        time.sleep(arguments.settle)
        start_cpu = _cpu_time(processes)
        packets_started = _packets(network)
        time.sleep(arguments.rest)
        node_seconds = size * arguments.rest
        return {
            "connections": sum(map(_count_connections, processes)) // 2,
            "open files of the median node": median(
                len(os.listdir(f"/proc/{one.pid}/fd")) for one in processes
            ),
            "start: CPU time, s": start_cpu,
            "start: packets per pair": (packets_started - packets_before) / max(1, comb(size, 2)),
            "at rest: packets per node and second": (_packets(network) - packets_started) / node_seconds,
            "at rest: CPU time of a node, ms/s": 1000 * (_cpu_time(processes) - start_cpu) / node_seconds,
        }
    finally:
        for process in processes:
            process.send_signal(signal.SIGKILL)
        for process in processes:
            os.waitpid(process.pid, 0)
            os.close(process.output)


def _parse(argv: Sequence[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.fleet",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    add("--nodes", type=int, default=50, help="the robots and the dashboard (default: %(default)s)")
    add("--idle", action="store_true", help="let the nodes only meet")
    add("--no-zenoh", action="store_true", help="run only covey")
    add("--settle", type=float, help="further seconds of the start (default: 5, or 20 with --idle)")
    add("--rest", type=float, default=10, help="seconds for the figures at rest (default: %(default)s)")
    add("--timeout", type=float, default=120, help="seconds to wait for the start (default: %(default)s)")
    arguments = parser.parse_args(argv)
    if arguments.settle is None:
        arguments.settle = 20 if arguments.idle else 5
    if not (1 if arguments.idle else 2) <= arguments.nodes <= 1000:  # A Linux bridge has at most 1023 ports.
        parser.error("--nodes must be between 2 and 1000; with --idle, it may also be 1")
    if arguments.rest <= 0 or arguments.settle < 0:
        parser.error("--rest must be positive, and --settle must not be negative")
    return arguments


def _programs(*, is_idle: bool) -> dict[str, _Program]:
    by_default = partial(_run_covey, secret=covey.Secret.generate())
    by_beacon = partial(by_default, discover="beacon")
    if is_idle:
        return {
            "covey": partial(by_default, works=False),
            "covey, beacons only": partial(by_beacon, works=False),
            "zenoh": _run_idle_zenoh,
        }
    return {
        "covey, idle": partial(by_beacon, works=False),
        "covey": partial(by_beacon, works=True),
        "zenoh": partial(_run_zenoh, has_router=False),
        "zenoh, clients": partial(_run_zenoh, has_router=True),
    }


def _run(arguments: argparse.Namespace) -> dict[str, dict[str, float]]:
    programs = _programs(is_idle=arguments.idle)
    modules = ["covey.mesh.runtime", *preload.CONNECTING, *preload.PROTECTED]
    if arguments.idle:
        modules += preload.MDNS
    if arguments.no_zenoh:
        programs = {name: program for name, program in programs.items() if name.startswith("covey")}
    else:
        modules.append("zenoh")
    for module in modules:
        import_module(module)
    with tempfile.TemporaryDirectory() as folder, Lan(arguments.nodes + 1, SUBNET) as lan:
        for name in [name for name in os.environ if name.startswith("COVEY_") and "TEST" not in name]:
            del os.environ[name]
        os.environ["COVEY_STATE_DIR"] = folder
        network = Network(lan, is_routed=False)
        return {name: _measure(program, network, arguments) for name, program in programs.items()}


def main(argv: Sequence[str] | None = None) -> int:
    """Run the benchmark, print the table, and return the exit status."""
    arguments = _parse(argv)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    raise_file_limit()
    try:
        isolate()
        columns = _run(arguments)
    except LanUnavailable as error:
        sys.exit(str(error))
    except ModuleNotFoundError:
        sys.exit("zenoh is not installed: run `pip install eclipse-zenoh`, or use --no-zenoh")
    except KeyboardInterrupt:
        return 130
    print(f"| {arguments.nodes} nodes | {' | '.join(columns)} |")
    print("| --- |" + " ---: |" * len(columns))
    for row in columns["covey"]:
        figures = (f"{round(column[row], 2):g}" for column in columns.values())
        print(f"| {row} | {' | '.join(figures)} |")
    return 0


if __name__ == "__main__":
    sys.exit(main())
