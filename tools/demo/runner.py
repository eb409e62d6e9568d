"""Starts the demo's nodes, steps them through its phases, and always shuts them down."""

import asyncio
import json
import time
from asyncio.subprocess import Process
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from dataclasses import asdict, dataclass

from covey.errors import CoveyError
from covey.tools import children
from covey.util import timers

from .progress import DemoSummary, NodeProgress, Progress

MEMBER = "covey.tools.demo.member"
LEAVE_SECONDS = 0.6
"""Seconds that nodes may take to leave."""


class DemoFailed(CoveyError):
    """The demo could not be completed, so its losses are unknown."""


@dataclass(frozen=True, slots=True)
class DemoPlan:
    """The settings of a demo."""

    nodes: int
    seconds: float
    rate: float
    """Messages per second from each node."""
    mesh: str
    secret_file: str
    interfaces: tuple[str, ...]
    name: str = "node"
    """Prefix of the node names, to which a number is appended."""


class DemoRunner:
    """Runs each demo node in its own process, and calls `changed` whenever one reports.

    Each phase times out after `phase_timeout` seconds.
    """

    def __init__(
        self, plan: DemoPlan, changed: Callable[[Progress], None], phase_timeout: float = 30.0
    ) -> None:
        self._phase_timeout = phase_timeout
        self._plan = plan
        self._changed = changed
        self._processes: list[Process] = []
        self._failures: list[str] = []
        self._updated = asyncio.Event()
        self._started = 0.0
        self.progress = Progress([NodeProgress(f"{plan.name}-{number + 1}") for number in range(plan.nodes)])

    async def run(self) -> DemoSummary:
        """Run all phases and return the result.

        Raises:
            DemoFailed: a node died, or the mesh did not form in time.
        """
        async with self._members():
            progress = self.progress
            await self._phase("starting")
            await self._phase("finding each other")
            await self._phase("subscribing")
            self._send_command("publish")
            await self._publish()
            self._send_command("stop")
            await self._phase("stopping")
            self._send_command("settle", sent=progress.sent_by())
            await self._phase("counting")
            return progress.summary()

    async def _publish(self) -> None:
        """Let the nodes publish for the planned time."""
        with suppress(TimeoutError):
            async with timers.timeout(self._plan.seconds):
                await self._wait("publishing", lambda: False)

    async def _phase(self, name: str) -> None:
        """Wait for the end of a phase."""
        try:
            async with timers.timeout(self._phase_timeout):
                await self._wait(name, lambda: self.progress.is_over(name))
        except TimeoutError:
            raise DemoFailed(
                f"{name} took longer than {self._phase_timeout:.0f} s: {self._slow_nodes()}"
            ) from None

    async def _wait(self, name: str, is_over: Callable[[], bool]) -> None:
        self.progress.phase = name
        self._changed(self.progress)
        while not is_over():
            self._updated.clear()
            await self._updated.wait()
            if self._failures:
                raise DemoFailed(self._failures[0])

    def _slow_nodes(self) -> str:
        """Return the progress of the nodes that are not ready."""
        others = self.progress.others
        texts = []
        for member in self.progress.members:
            if member.uuid:
                state = f"found {member.peers} and receives from {member.heard} of {others}"
            else:
                state = "has not started"
            texts.append(f"{member.name} {state}")
        return ", ".join(texts)

    @asynccontextmanager
    async def _members(self) -> AsyncIterator[None]:
        """Start the processes, and terminate all of them on exit."""
        self._started = time.monotonic()
        readers: list[asyncio.Task[None]] = []
        try:
            for member in self.progress.members:
                process = await children.start(MEMBER)
                self._processes.append(process)
                children.send_line(process, json.dumps({**asdict(self._plan), "name": member.name}))
                reading = self._read_reports(process, member)
                readers.append(asyncio.create_task(reading, name=f"reports of {member.name}"))
            yield
        finally:
            for task in readers:
                task.cancel()
            await asyncio.gather(*readers, return_exceptions=True)
            await self._shut_down()

    async def _shut_down(self) -> None:
        """Ask each process to leave by closing its input; kill those that do not."""
        for process in self._processes:
            if process.stdin is not None:
                process.stdin.close()
        try:
            with suppress(TimeoutError):
                async with timers.timeout(LEAVE_SECONDS):
                    # A process whose output is not read may block.
                    await asyncio.gather(*(process.communicate() for process in self._processes))
        finally:
            for process in self._processes:
                await children.kill(process)

    def _send_command(self, what: str, **fields: object) -> None:
        for process in self._processes:
            children.send_line(process, json.dumps({"do": what, **fields}))

    async def _read_reports(self, process: Process, member: NodeProgress) -> None:
        """Handle a process's reports; an unprompted exit is a failure."""
        assert process.stdout is not None
        async for line in process.stdout:
            report = json.loads(line)
            if report["say"] == "failed":
                self._failures.append(f"{member.name}: {report['reason']}")
            member.update(report, time.monotonic())
            if self.progress.full_mesh_after is None and self.progress.is_over("finding each other"):
                self.progress.full_mesh_after = time.monotonic() - self._started
            self._changed(self.progress)
            self._updated.set()
        if not self._failures:
            self._failures.append(f"{member.name}: {await children.failure_message(process)}")
        self._updated.set()
