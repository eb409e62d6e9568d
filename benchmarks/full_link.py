"""Measures the delay of a small topic while a camera topic fills the link: covey next to zenoh (Linux only).

    python -m benchmarks.full_link [PROGRAM ...] [--frame 200000] [--seconds 10] [--rounds 3] [--stations 1]

A robot publishes frames at 30 Hz and an alarm at 20 Hz. The switch's port to the station carries 20 Mbit/s and queues
50 ms. With several stations, which covey serves by multicast, the robot's own interface is that slow instead, and the
figures are those of the first. Each figure is the median of the rounds. An alarm that has not arrived at the end counts
with its age then. Only covey encrypts. zenoh blocks instead of dropping, and gives the alarm its highest priority.
That priority does not reach into the kernel's send buffer, so "zenoh-small-buffer" also limits that buffer.
"""

import argparse
import asyncio
import importlib
import json
import os
import signal
import statistics
import struct
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack
from multiprocessing.connection import Connection
from typing import Any, NamedTuple

from benchmarks.fan_out.workers import Worker

import covey
from tests.lan import Lan

_LINK_RATE = 20_000_000
_RATES = {"alarm": 20, "frame": 30}
_WARM_UP = 3.0
"""Seconds in which the queues fill before the measurement."""
_GRACE = 2.0
"""Seconds for which the station still listens after the last message."""
_TIME = struct.Struct("=d")
"""The start of every message. All hosts share the monotonic clock."""
_COVEY_OPTIONS: dict[str, tuple[dict[str, Any], dict[str, Any]]] = {
    "covey": ({}, {}),
    "covey-wait": ({"wait": True}, {}),
    "covey-latest": ({}, {"latest": True}),
    "covey-max-age": ({}, {"max_age": 1.0}),
}
"""The options with which frames are published and subscribed to."""
_ZENOH_OPTIONS = {"zenoh": "", "zenoh-small-buffer": "#so_sndbuf=16384"}
"""The options of zenoh's endpoints. The small buffer is enough for this link, but not for a fast or long one."""
PROGRAMS = (*_COVEY_OPTIONS, *_ZENOH_OPTIONS)


class Run(NamedTuple):
    """What both ends need to know."""

    program: str
    frame_size: int
    seconds: float
    stations: list[str]
    secret: covey.Secret


class Result(NamedTuple):
    """The figures of one run, with times in milliseconds."""

    alarm_median: float
    alarm_p99: float
    alarms_lost: int
    link_use: float
    """The share of the link's rate that frames have used, in percent."""
    frame_age: float


class Source:
    """Paces the messages of one topic, and remembers when each was made."""

    def __init__(self, topic: str, run: Run) -> None:
        self.topic = topic
        self.times: list[float] = []
        self._padding = bytes(run.frame_size - _TIME.size if topic == "frame" else 24)

    def delays(self, until: float) -> Iterator[float]:
        """Yield the time to wait for each message. A sender that was delayed does not catch up."""
        due = time.monotonic()
        while (now := time.monotonic()) < until:
            yield max(0.0, due - now)
            due = max(due + 1 / _RATES[self.topic], now)

    def message(self) -> bytes:
        """Return the next message."""
        self.times.append(time.monotonic())
        return _TIME.pack(self.times[-1]) + self._padding


class Arrivals(dict[str, dict[float, float]]):
    """For each topic, the arrival time of each message by the time at which it was made."""

    def add(self, topic: str, data: bytes) -> None:
        """Record a message."""
        self.setdefault(topic, {})[_TIME.unpack_from(data)[0]] = time.monotonic()


async def _covey_robot(pipe: Connection, run: Run) -> None:
    async def publish(source: Source, until: float, **options: Any) -> None:
        for delay in source.delays(until):
            await asyncio.sleep(delay)
            await node.publish(source.topic, source.message(), **options)

    alarms = Source("alarm", run)
    async with covey.Node("robot", secret=run.secret) as node, asyncio.TaskGroup() as tasks:
        for topic in _RATES:
            await node.wait_subscribed(topic, len(run.stations))
        pipe.send(until := time.monotonic() + _WARM_UP + run.seconds)
        tasks.create_task(publish(Source("frame", run), until, **_COVEY_OPTIONS[run.program][0]))
        await publish(alarms, until)
        pipe.send(alarms.times)
        await node.forever()


async def _covey_station(pipe: Connection, run: Run) -> None:
    arrivals = Arrivals()
    async with covey.Node(f"station{os.getpid()}", secret=run.secret) as node:
        for topic, options in (("alarm", {}), ("frame", _COVEY_OPTIONS[run.program][1])):
            node.subscribe(topic, **options).on_message(lambda one: arrivals.add(one.topic, one.data))
        await asyncio.to_thread(pipe.recv)
        pipe.send(arrivals)


def _open_zenoh(role: str, run: Run) -> tuple[Any, Any]:
    zenoh = importlib.import_module("zenoh")
    addresses = run.stations if role == "connect" else ["0.0.0.0"]
    settings = {
        "scouting": {"multicast": {"enabled": False}},
        "listen": {"endpoints": []},
        role: {"endpoints": [f"tcp/{address}:7447{_ZENOH_OPTIONS[run.program]}" for address in addresses]},
        "transport": {"shared_memory": {"enabled": False}},  # Real hosts would not share memory.
    }
    return zenoh, zenoh.open(zenoh.Config.from_json5(json.dumps(settings)))


def _zenoh_robot(pipe: Connection, run: Run) -> None:
    def publish(source: Source, publisher: Any, until: float) -> None:
        for delay in source.delays(until):
            time.sleep(delay)
            publisher.put(source.message())

    zenoh, session = _open_zenoh("connect", run)
    blocks = {"congestion_control": zenoh.CongestionControl.BLOCK}
    camera = session.declare_publisher("frame", priority=zenoh.Priority.DATA_LOW, **blocks)
    alarm = session.declare_publisher("alarm", priority=zenoh.Priority.REAL_TIME, express=True, **blocks)
    while not (camera.matching_status.matching and alarm.matching_status.matching):
        time.sleep(0.05)
    pipe.send(until := time.monotonic() + _WARM_UP + run.seconds)
    threading.Thread(target=publish, args=(Source("frame", run), camera, until)).start()
    alarms = Source("alarm", run)
    publish(alarms, alarm, until)
    pipe.send(alarms.times)
    pipe.recv()


def _zenoh_station(pipe: Connection, run: Run) -> None:
    arrivals = Arrivals()
    _, session = _open_zenoh("listen", run)
    with ExitStack() as stack:
        for topic in _RATES:
            subscriber = session.declare_subscriber(
                topic, lambda sample: arrivals.add(str(sample.key_expr), sample.payload.to_bytes())
            )
            stack.enter_context(subscriber)
        pipe.recv()
        pipe.send(arrivals)


def measure(program: str, frame_size: int, seconds: float, stations: int) -> Result:
    """Run a program on a new network."""
    sends, receives = (
        (_zenoh_robot, _zenoh_station) if program in _ZENOH_OPTIONS else (_covey_robot, _covey_station)
    )
    with Lan(1 + stations) as lan, ExitStack() as stack:
        # A real switch queues single packets, not the kernel's offloaded segments.
        lan.hosts[0].shell("ip link set eth0 gso_max_segs 1")
        limit = f"root tbf rate {_LINK_RATE} burst 16k latency 50ms"
        if stations == 1:
            lan.switch.run(f"tc qdisc replace dev {lan.hosts[1].links['eth0'].port} {limit}")
        else:
            lan.hosts[0].shell(f"tc qdisc replace dev eth0 {limit}")
        addresses = [host.address for host in lan.hosts[1:]]
        run = Run(program, frame_size, seconds, addresses, covey.Secret.generate())
        workers = [Worker(host, receives if number else sends, run) for number, host in enumerate(lan.hosts)]
        for worker in workers:
            stack.callback(worker.kill)
        robot, station = workers[:2]
        until = robot.receive()
        time.sleep(max(0.0, until + _GRACE - time.monotonic()))
        station.send("report")
        return _evaluate(robot.receive(), station.receive(), run, until)


def _evaluate(alarm_times: list[float], arrivals: Arrivals, run: Run, until: float) -> Result:
    begin = until - run.seconds
    alarms = arrivals.get("alarm", {})
    measured = [made for made in alarm_times if made >= begin]
    newest = max(alarms, default=0.0)
    lost = {made for made in measured if made < newest and made not in alarms}
    delays = sorted(alarms.get(made, until + _GRACE) - made for made in measured if made not in lost)
    ages = [arrived - made for made, arrived in arrivals.get("frame", {}).items() if begin <= arrived < until]
    return Result(
        1000 * statistics.median(delays),
        1000 * delays[int(0.99 * len(delays))],
        len(lost),
        100 * 8 * len(ages) * run.frame_size / run.seconds / _LINK_RATE,
        1000 * statistics.median(ages or [float("nan")]),
    )


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument(
        "programs", nargs="*", metavar="PROGRAM", help=f"default: all of {', '.join(PROGRAMS)}"
    )
    parser.add_argument("--frame", type=int, default=200_000, help="its size in bytes; default: %(default)s")
    parser.add_argument("--seconds", type=float, default=10, help="of each round; default: %(default)s")
    parser.add_argument("--rounds", type=int, default=3, help="default: %(default)s")
    parser.add_argument("--stations", type=int, default=1, help="that subscribe; default: %(default)s")
    arguments = parser.parse_args()
    if unknown := {*arguments.programs} - {*PROGRAMS}:
        parser.error(f"unknown program: {', '.join(sorted(unknown))}")
    if arguments.frame < _TIME.size or arguments.seconds < 1 or arguments.rounds < 1:
        parser.error("a run needs frames of at least 8 bytes, and at least one round of one second")
    if arguments.stations < 1:
        parser.error("a run needs at least one station")
    print("| program | alarm: median, ms | 99th percentile | lost | link used by frames, % | their age, ms |")
    print("| --- |" + " ---: |" * len(Result._fields))
    for program in arguments.programs or PROGRAMS:
        rounds = [
            measure(program, arguments.frame, arguments.seconds, arguments.stations)
            for _ in range(arguments.rounds)
        ]
        medians = [statistics.median(column) for column in zip(*rounds, strict=True)]
        print(f"| {program} |", *(f"{median:.0f} |" for median in medians), flush=True)


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # The workers must be killed too.
    try:
        main()
    except KeyboardInterrupt:
        sys.exit(130)
