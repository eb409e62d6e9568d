"""A fleet of robots in a `MeteredWorld`, and the steps that are measured in it. Each step yields rows of the table."""

import asyncio
import io
import itertools
import logging
from argparse import Namespace
from collections.abc import Awaitable, Callable, Iterator
from contextlib import redirect_stderr, redirect_stdout, suppress
from importlib import import_module
from pathlib import Path
from statistics import median
from typing import Any
from unittest.mock import patch

import covey
from tests.simulation import Link
from tests.simulation.explorer.security import Certificates, SharedSecret
from tests.simulation.world.network import WIDE_SUBNET

from .crowd import Crowd
from .machines import MeteredProcess, MeteredWorld

Rows = Iterator[tuple[str, str]]

_HOSTS_PER_ROUTED_LINK = 50
_LATENCY = 2e-4
_TIME_LIMIT = 90.0
"""Seconds after which a step gives up waiting."""
_REST = 5.0
"""Seconds between steps, in which the mesh forgets the last one's nodes."""
_IDLE_TIME = 30.0
"""Seconds in which an idle node is measured. Connections exchange checkpoints once in that time."""
_JOBS_PER_WORKER = 4


class _Warnings(logging.Handler):
    def __init__(self) -> None:
        super().__init__(logging.WARNING)
        self.texts: list[str] = []

    def emit(self, record: logging.LogRecord) -> None:
        self.texts.append(record.getMessage())


async def _work(call: covey.Call) -> int:
    await asyncio.sleep(call.value if isinstance(call.value, float) else 0)
    return 1


class Fleet:
    """Robots that each offer two services, read two topics and keep a value. The options are the command line's."""

    def __init__(self, world: MeteredWorld, size: int, options: Namespace, folder: Path) -> None:
        self.warnings = _Warnings()
        self._world = world
        self._size = size
        self._options = options
        self._security = (Certificates if options.authority else SharedSecret)(folder)
        self._crowd = Crowd()
        self._crowd.install()
        self._links: list[Link] = []
        self._robots: list[MeteredProcess] = []
        self._numbers = itertools.count()
        self._commands_received = 0
        world.backbone.latency = _LATENCY
        world.backbone.jitter = _LATENCY
        logging.getLogger("covey").addHandler(self.warnings)

    # -- machinery

    def _run(self, awaitable: Awaitable[Any]) -> Any:
        return self._world.loop.run_until_complete(awaitable)

    def _wait(self, condition: Callable[[], bool]) -> str:
        """Run the world until a condition holds, and return how long that took."""
        began = self._world.now
        while not condition():
            if self._world.now > began + _TIME_LIMIT:
                return f"over {_TIME_LIMIT:g} s"
            self._run(asyncio.sleep(0.02))
        return f"{self._world.now - began:.2f} s"

    def _link(self) -> Link:
        if not self._options.routed and not self._links:
            self._links.append(self._world.link(WIDE_SUBNET, loss=self._options.loss / 100))
        if self._options.routed and (
            not self._links or len(self._links[-1].interfaces) > _HOSTS_PER_ROUTED_LINK
        ):
            self._links.append(self._world.link(routed=True, loss=self._options.loss / 200))
        return self._links[-1]

    def _create(
        self, *, is_crowd: bool = False, is_listed: bool = True, is_seed: bool = False
    ) -> MeteredProcess:
        """Return a process on a new machine. Its `node` has not been entered yet."""
        name = "seed" if is_seed else f"n{next(self._numbers)}"
        machine = self._world.host(name, self._world.backbone if is_seed else self._link())
        if is_crowd:
            machine.audience = set()
        else:
            self._world.network.subjects.add(machine.interface)
        process = machine.process()
        self._security.enroll(name, restricted=False)
        options = process.call(self._security.credentials, name)
        if self._options.routed:
            options |= {"gossip_bind": "tcp://*:5670"} if is_seed else {"seeds": "seed"}
        process.node = process.call(covey.Node, name, discover="beacon", **options)
        self._crowd.add(process.node.uuid, machine, is_listed=is_listed)
        return process

    def _create_visitor(self, *, is_listed: bool = False) -> MeteredProcess:
        process = self._create(is_listed=is_listed)
        process.host.slowdown = self._options.slow
        return process

    def _remove(self, process: MeteredProcess) -> None:
        process.kill()
        self._crowd.remove(process.node.uuid)
        self._world.network.subjects.discard(process.host.interface)

    async def _robot(self, node: covey.Node, delay: float) -> None:
        await asyncio.sleep(delay)
        async with (
            node,
            node.serve("work", _work, limit=1),
            node.serve(f"only-{node.name}", _work),
            node.subscribe(f"robot/{node.name}/command", exact=True),
            node.subscribe("all/command", exact=True) as commands,
        ):
            await node.publish(f"robot/{node.name}/telemetry", {"battery": 0.9}, keep=True)
            async for _ in commands:
                self._commands_received += 1

    def _start(self, robots: list[MeteredProcess], within: float) -> None:
        for robot in robots:
            robot.task = robot.run(self._robot(robot.node, within * self._world.random.random()))

    @property
    def _subjects(self) -> list[MeteredProcess]:
        return [robot for robot in self._robots if robot.host.audience is None]

    def _knows_all(self, process: MeteredProcess) -> bool:
        return len(_peers_of(process)) >= len(self._crowd.members) - (
            process.node.uuid.int in self._crowd.members
        )

    def _command(self, *arguments: str) -> tuple[str, list[str]]:
        """Run a command of covey on a new machine. Return its duration, and the lines of its output."""
        name, *rest = arguments
        module = import_module(f"covey.tools.commands.{name}")
        process = self._create_visitor()
        began = self._world.now
        with (
            patch("covey.tools.options.read_options"),
            patch.object(module, "open_node", return_value=process.node),
            patch.object(module, "run_interruptible", lambda program: self._run(process.run(program()))),
            redirect_stdout(io.StringIO()) as output,
            redirect_stderr(io.StringIO()) as notices,
        ):
            status = module.command.main(rest, standalone_mode=False)
        result = f"{self._world.now - began:.2f} s"
        self._remove(process)
        self._run(asyncio.sleep(_REST))
        self.warnings.texts += notices.getvalue().splitlines()
        return f"status {status} after {result}" if status else result, output.getvalue().splitlines()

    def _counted(self, result: str, count: int, expected: int) -> str:
        return result if count == expected else f"only {count} of {expected}: {result}"

    # -- steps

    def start(self) -> Rows:
        """Start the mesh. In a crowd, only the last robot is a subject."""
        seed = self._create(is_seed=True) if self._options.routed else None
        if seed is not None:
            self._run(seed.enter(seed.node))
        is_whole = self._options.whole
        self._robots = [self._create(is_crowd=not is_whole) for _ in range(self._size - 1)]
        self._robots.append(self._create())
        self._crowd.introduce(self._robots[0].node.uuid)
        if not is_whole:
            self._start_crowd(seed)
        self._start(self._subjects, within=1)
        duration = self._wait(lambda: all(map(self._knows_all, self._subjects)))
        self._run(asyncio.sleep(_REST))
        if is_whole:
            yield "all start within 1 s: until all know all", duration

    def _start_crowd(self, seed: MeteredProcess | None) -> None:
        if seed is not None:
            # Hiding the crowd from itself takes time that a real seed does not need.
            seed.host.slowdown = 0.0
        self._start(self._robots[:-1], within=2)
        self._run(asyncio.sleep(_REST))
        if seed is not None:
            seed.host.slowdown = 1.0

    def idle(self) -> Rows:
        """Measure the median subject, once the repeated announcements of its start are over."""

        def counters() -> list[tuple[float, int, int]]:
            return [(one.cpu_time, one.host.sent, one.host.received) for one in self._subjects]

        self._run(asyncio.sleep(20))
        before = counters()
        self._run(asyncio.sleep(_IDLE_TIME))
        after = counters()
        cpu_time, sent, received = (
            median(new[column] - old[column] for old, new in zip(before, after, strict=True)) / _IDLE_TIME
            for column in range(3)
        )
        yield "idle: CPU time", f"{1000 * cpu_time:.1f} ms/s"
        yield "idle: packets sent, received per second", f"{sent:.0f}, {received:.0f}"
        yield "idle: connections", f"{median(len(one.host.connections) for one in self._subjects):.0f}"

    def death(self) -> Rows:
        """Kill a robot."""
        victim = self._robots.pop(0)
        victim.kill()
        uuid = victim.node.uuid
        yield "`kill -9`", self._wait(lambda: not any(uuid in _peers_of(one) for one in self._subjects))
        self._remove(victim)
        self._run(asyncio.sleep(_REST))

    def join(self) -> Rows:
        """Start a further robot."""
        robot = self._create_visitor(is_listed=True)
        self._start([robot], within=0)
        yield "a node joins", self._wait(lambda: self._knows_all(robot))
        self._robots.append(robot)
        self._run(asyncio.sleep(_REST))

    def peers(self) -> Rows:
        """List all nodes."""
        result, lines = self._command("peers")
        yield "`covey peers`", self._counted(result, len(lines), len(self._crowd.members))

    def call(self) -> Rows:
        """Call one robot."""
        yield "`covey call`", self._command("call", f"only-{self._robots[1].name}", "1")[0]

    def pub(self) -> Rows:
        """Publish to one robot."""
        yield "`covey pub` to one", self._command("pub", f"robot/{self._robots[1].name}/command", "go")[0]

    def pub_all(self) -> Rows:
        """Publish to all robots."""
        self._commands_received = 0
        result, _ = self._command("pub", "all/command", "go")
        yield "`covey pub` to all", self._counted(result, self._commands_received, len(self._robots))

    def get(self) -> Rows:
        """Get a value of each robot."""
        result, lines = self._command("get", "robot/*/telemetry")
        yield "`covey get` from all", self._counted(result, len(lines), len(self._robots))

    def call_all(self) -> Rows:
        """Call all robots."""
        result, lines = self._command("call", "work", "1", "--all")
        yield "`covey call --all`", self._counted(result, len(lines), len(self._robots))

    def map(self) -> Rows:
        """Map jobs of about a second, and measure the third quarter, in which all workers have been connected."""
        process = self._create_visitor()
        jobs = [self._world.random.uniform(0.5, 1.5) for _ in range(_JOBS_PER_WORKER * len(self._robots))]
        finished: list[tuple[float, float]] = []

        async def run() -> None:
            async with process.node as node:
                await node.wait_for_service("work", len(self._robots))
                async for result in node.map("work", jobs):
                    if result.error is not None:
                        continue
                    finished.append((self._world.now, result.job))

        with suppress(TimeoutError):
            self._run(asyncio.wait_for(process.run(run()), _TIME_LIMIT))
        self._remove(process)
        result = "none"
        if len(finished) == len(jobs):
            begin = finished[len(jobs) // 2][0]
            end = finished[3 * len(jobs) // 4][0]
            busy = sum(max(0.0, min(end, at) - max(begin, at - seconds)) for at, seconds in finished)
            result = f"{100 * busy / (end - begin) / len(self._robots):.0f}%"
        yield "`map`: workers busy", self._counted(result, len(finished), len(jobs))


def _peers_of(process: MeteredProcess) -> dict[Any, Any]:
    """Return a node's table of peers. `Node.peers` would copy it at every check."""
    runtime = process.node._runtime
    return {} if runtime is None else runtime.connections.table.peers
