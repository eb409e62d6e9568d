"""One process of the demo: `python -m covey.tools.demo.member`, controlled over standard input and output.

The protocol is JSON lines. The process first reads its name and mesh, then the commands `publish`, `stop` and
`settle`, and leaves the mesh at end of input. It reports `up`, then `progress` four times a second, the
number of messages `sent` after `stop`, and its final `account` after `settle`.

Before `publish`, all nodes publish probes and report whose probes they receive. Counted messages start only
once every node receives from every other.
"""

import asyncio
import json
import sys
import time
from collections import defaultdict, deque
from collections.abc import AsyncIterator
from contextlib import suppress
from typing import Any

from covey.errors import CoveyError
from covey.mesh.environment import forget_variables
from covey.mesh.node import Node
from covey.mesh.trust.choice import TrustOptions
from covey.tools.advice import one_line
from covey.tools.input import lines_from
from covey.tools.nodes import open_node
from covey.tools.options import MeshOptions
from covey.util import timers


class Received:
    """The messages that one node received. Each sender numbers its messages 0, 1, 2 ...

    Attributes:
        received: the number of distinct messages.
        faults: the number of duplicate or out-of-order messages.
    """

    def __init__(self) -> None:
        self.received = 0
        self.faults = 0
        self._next: defaultdict[str, int] = defaultdict(int)
        self._missing: defaultdict[str, set[int]] = defaultdict(set)
        """For each sender, the missing sequence numbers below the next expected one."""

    def note(self, sender: str, number: int) -> None:
        """Count the arrival of one message."""
        expected = self._next[sender]
        missing = self._missing[sender]
        if number >= expected:
            missing.update(range(expected, number))
            self._next[sender] = number + 1
            self.received += 1
            return
        self.faults += 1
        if number in missing:
            self.received += 1
        missing.discard(number)

    def missing(self, sent: dict[str, int]) -> dict[str, int]:
        """Return how many messages from each sender are missing, given how many it `sent`."""
        gaps = {
            sender: count - self._next[sender] + len(self._missing[sender]) for sender, count in sent.items()
        }
        return {sender: count for sender, count in gaps.items() if count}


PROBE = "demo/probe"
READING = "demo/reading"
PROBE_SECONDS = 0.05
TICK_SECONDS = 0.25
SETTLE_SECONDS = 3.0
"""How long a node waits for messages that are still in flight."""
LATENCIES = 2000
"""The number of most recent latency samples to report."""


def report(what: str, **fields: object) -> None:
    """Report something to the runner."""
    sys.stdout.write(json.dumps({"say": what, **fields}) + "\n")
    sys.stdout.flush()


class DemoNode:
    """A node that publishes messages and counts those from all other nodes."""

    def __init__(self, node: Node, rate: float) -> None:
        self._node = node
        self._interval = 1 / rate
        self._uuid = str(node.uuid)
        self._heard: set[str] = set()
        self._received = Received()
        self._latencies: deque[float] = deque(maxlen=LATENCIES)
        self._sent = 0
        self._arrived = asyncio.Event()
        self._stopping = asyncio.Event()
        self._publishing: asyncio.Task[None] | None = None

    async def run(self, commands: AsyncIterator[bytes]) -> None:
        """Execute commands until the input ends."""
        async with asyncio.TaskGroup() as tasks, self._node.subscribe("demo/") as messages:
            background = [
                tasks.create_task(self._listen(messages), name="listen"),
                tasks.create_task(self._tick(), name="tick"),
            ]
            self._publishing = tasks.create_task(self._probe(), name="probe")
            async for line in commands:
                command = json.loads(line)
                if command["do"] == "publish":
                    await self._stop_publishing()
                    self._publishing = tasks.create_task(self._publish(), name="publish")
                elif command["do"] == "stop":
                    await self._stop_publishing()
                    report("sent", uuid=self._uuid, count=self._sent)
                elif command["do"] == "settle":
                    await self._settle(command["sent"])
            await self._stop_publishing()
            for task in background:
                task.cancel()

    async def _listen(self, messages: Any) -> None:
        async for message in messages:
            sender = str(message.sender.uuid)
            if sender == self._uuid:
                continue
            if message.topic == PROBE:
                self._heard.add(sender)
                continue
            number, sent_at = message.data.split()
            self._received.note(sender, int(number))
            self._latencies.append(time.monotonic() - float(sent_at))
            self._arrived.set()

    async def _probe(self) -> None:
        while not await self._is_stopped_by(time.monotonic() + PROBE_SECONDS):
            await self._node.publish(PROBE, b"")

    async def _publish(self) -> None:
        """Publish on a fixed schedule, so that a late message does not delay the next."""
        started = time.monotonic()
        while not await self._is_stopped_by(started + self._sent * self._interval):
            await self._node.publish(READING, b"%d %.6f" % (self._sent, time.monotonic()))
            self._sent += 1

    async def _is_stopped_by(self, due: float) -> bool:
        """Wait until `due` (monotonic seconds) or a stop command; return whether the command came."""
        await timers.wait_event(self._stopping, max(0.0, due - time.monotonic()))
        return self._stopping.is_set()

    async def _stop_publishing(self) -> None:
        """Finish the message that is being published, and stop."""
        if self._publishing is not None:
            self._stopping.set()
            await self._publishing
            self._stopping.clear()
            self._publishing = None

    async def _tick(self) -> None:
        while True:
            counts = {"heard": len(self._heard), "sent": self._sent, "received": self._received.received}
            report("progress", peers=len(self._node.peers()), **counts)
            await asyncio.sleep(TICK_SECONDS)

    async def _settle(self, sent: dict[str, int]) -> None:
        """Wait for in-flight messages, and report what was received."""
        sent = {sender: count for sender, count in sent.items() if sender != self._uuid}
        with suppress(TimeoutError):
            async with timers.timeout(SETTLE_SECONDS):
                while self._received.missing(sent):
                    self._arrived.clear()
                    await self._arrived.wait()
        report(
            "account",
            received=self._received.received,
            missing=self._received.missing(sent),
            faults=self._received.faults,
            latencies=list(self._latencies),
        )


async def _main() -> None:
    commands = lines_from(sys.stdin)
    role = json.loads(await anext(commands))
    forget_variables()
    options = MeshOptions(
        role["name"], role["mesh"], TrustOptions("secret", role["secret_file"]), tuple(role["interfaces"])
    )
    async with open_node(options) as node:
        report("up", uuid=str(node.uuid))
        await DemoNode(node, role["rate"]).run(commands)


def main() -> int:
    """Run the node until standard input ends; report errors."""
    try:
        asyncio.run(_main())
    except* (CoveyError, OSError) as group:
        error: BaseException = group
        while isinstance(error, BaseExceptionGroup):
            error = error.exceptions[0]
        report("failed", reason=one_line(error))
    return 0


if __name__ == "__main__":
    sys.exit(main())
