"""A member under chaos: publishes, whispers and calls all the time, and checks what it receives.

Arguments: name, secret file, seeds. It answers each line on standard input with its state as one line of JSON.
"""

import asyncio
import json
import logging
import sys
from contextlib import suppress

import covey
from covey.errors import CallFailed, NoRoute
from covey.mesh import Entered, Exited, Refused, Whisper
from tests.mesh.topics.multicast.patience import be_patient

_PAUSE = 0.05
_BURST = 20
log = logging.getLogger("chaos")


def payload(number):
    """Return a message whose size varies with its number, up to several packets."""
    return number.to_bytes(4) * (1 + number * 37 % 1000)


class Member:
    def __init__(self, node):
        self.node = node
        self.tick = 0
        self.violations = []
        self.latest = {"stream": {}, "state": {}, "whisper": {}, "call": {}}
        """The newest tick that arrived from each peer by each means; for calls, the newest own tick it answered."""
        self.numbers = {}
        """The last number on each peer's stream."""

    def report(self):
        return {
            "uuid": self.node.uuid.hex,
            "tick": self.tick,
            "latest": self.latest,
            "violations": self.violations,
            "multicast": self.node.statistics().multicast_subscribers,
            "unexpected_errors": self.node.statistics().unexpected_errors,
        }

    def expect(self, condition, text):
        if not condition and len(self.violations) < 20:
            self.violations.append(f"{self.node.name}: {text}")

    async def send(self):
        while True:
            first = self.tick * _BURST
            for number in range(first, first + _BURST):
                await self.node.publish("stream", payload(number))
            await self.node.publish("state", self.tick, keep=True)
            for peer in self.node.services().get("echo", ()):
                with suppress(NoRoute):
                    await self.node.whisper(peer, self.tick.to_bytes(4))
            self.tick += 1
            await asyncio.sleep(_PAUSE)

    async def read_stream(self):
        """Messages are intact, in order, never repeated, and each gap is reported in `missed`."""
        async for message in self.node.subscribe("stream"):
            sender, number = message.publisher, int.from_bytes(message.data[:4])
            self.expect(message.data == payload(number), f"message {number} of {sender.name} is damaged")
            if (last := self.numbers.get(sender.uuid)) is not None:
                self.expect(
                    number == last + 1 + message.missed,
                    f"message {number} of {sender.name} follows {last}, with {message.missed} reported as missed",
                )
            self.numbers[sender.uuid] = number
            self.latest["stream"][sender.uuid.hex] = number // _BURST

    async def read_state(self):
        """A kept value never goes back; it may be repeated after its publisher was declared lost."""
        async for message in self.node.subscribe("state"):
            last = self.latest["state"].get(message.publisher.uuid.hex, -1)
            self.expect(
                message.value > last or (message.kept and message.value == last),
                f"state {message.value} of {message.publisher.name} follows {last}",
            )
            self.latest["state"][message.publisher.uuid.hex] = message.value

    async def read_events(self):
        """Whispers are in order and never repeated, and no member is reported as an offender."""
        async for event in self.node.events():
            self.expect(not isinstance(event, Refused), f"refused a member: {event}")
            if isinstance(event, Whisper):
                tick, last = int.from_bytes(event.data), self.latest["whisper"].get(event.peer.uuid.hex, -1)
                self.expect(tick > last, f"whisper {tick} of {event.peer.name} follows {last}")
                self.latest["whisper"][event.peer.uuid.hex] = tick
            elif isinstance(event, Entered | Exited):
                log.warning("%s %s %s", type(event).__name__, event.peer.name, getattr(event, "reason", ""))

    async def call(self):
        async def call_one(peer):
            tick = self.tick
            with suppress(CallFailed, NoRoute):
                answer = await self.node.call("echo", tick, peer=peer, timeout=3)
                self.expect(answer == tick, f"{peer.name} answered {answer} to {tick}")
                self.latest["call"][peer.uuid.hex] = tick

        while True:
            await asyncio.gather(*map(call_one, self.node.services().get("echo", ())))
            await asyncio.sleep(4 * _PAUSE)


async def main(name, secret, *seeds):
    node = covey.Node(name, mesh="chaos", secret=covey.Secret.load(secret), seeds=list(seeds))
    async with node, node.serve("echo", lambda call: call.value), asyncio.TaskGroup() as group:
        member = Member(node)
        parts = (member.send, member.read_stream, member.read_state, member.read_events, member.call)
        tasks = [group.create_task(part()) for part in parts]
        while await asyncio.to_thread(sys.stdin.readline):
            print(json.dumps(member.report()), flush=True)
        for task in tasks:
            task.cancel()


if __name__ == "__main__":
    logging.basicConfig(format="%(created).2f %(name)s %(message)s")
    be_patient()
    asyncio.run(main(*sys.argv[1:]))
