"""A member that uses only what every release has. It publishes numbers, obeys commands, and prints what it gets.

Arguments: its name, the names of its peers, the security mode, the folder with the keys, and `Node` options as JSON.
Each line of input names a command of `Member`. At the end of the input, the node leaves.
"""

import asyncio
import json
import sys
from pathlib import Path

import covey


def say(**fields):
    print(json.dumps(fields), flush=True)


def credentials(name, mode, folder):
    if mode == "secret":
        return {"secret": covey.Secret.load(folder / "secret")}
    if mode == "pinned":
        return {"trust": covey.Pinned(folder / "pinned", folder / "keys" / f"{name}.secret")}
    return {"trust": covey.Authority(folder / name)} if mode == "authority" else {"trust": "open"}


async def until(condition):
    while not condition():  # noqa: ASYNC110
        await asyncio.sleep(0.05)


class Member:
    def __init__(self, node, peers):
        self.node = node
        self.peers = peers
        self.stopping = False
        self.numbers = {peer: [] for peer in peers}
        self.stopped_peers = set()
        self.missed = 0
        self.overcounted = []
        self.oversized = 0

    async def publish_numbers(self):
        await self.node.wait_subscribed("numbers", len(self.peers))
        number = 0
        last = False
        while not last:
            last = self.stopping
            fill = bytes(30_000 * (number % 10 == 0))
            if self.oversized:
                fill = bytes(self.oversized)
                self.oversized = 0
            await self.node.publish("numbers", {"number": number, "last": last, "fill": fill})
            number += 1
            await asyncio.sleep(0.05)

    async def read_numbers(self, messages):
        async for message in messages:
            numbers = self.numbers[message.sender.name]
            number = message.value["number"]
            if numbers and number - numbers[-1] - 1 < message.missed:
                self.overcounted.append([message.sender.name, numbers[-1], number, message.missed])
            numbers.append(number)
            self.missed += message.missed
            if message.value["last"]:
                self.stopped_peers.add(message.sender.name)

    async def listen(self):
        """Wait until further numbers have come from every peer."""
        before = {peer: len(numbers) for peer, numbers in self.numbers.items()}
        await until(lambda: all(len(self.numbers[peer]) > count + 10 for peer, count in before.items()))
        return {"source": covey.__file__}

    async def ask(self):
        """Use every peer's service, and get the kept values."""
        answers = {}
        results = {}
        for peer in self.peers:
            service = f"double/{peer}"
            await self.node.wait_for_service(service)
            answers[peer] = await self.node.call(service, 21, timeout=None)
            results[peer] = sorted(
                [(done.job, done.value) async for done in self.node.map(service, range(3))]
            )
        kept = {message.topic: message.value for message in await self.node.get("state/", timeout=None)}
        return {"answers": answers, "results": results, "kept": kept}

    async def overflow(self):
        """Publish a number that pushes all earlier ones out of the replay buffer."""
        self.oversized = 33 << 20
        await until(lambda: not self.oversized)
        return {}

    async def stop(self):
        """Publish a last number, and wait for that of every peer."""
        self.stopping = True
        await until(lambda: len(self.stopped_peers) == len(self.peers))
        return {"numbers": self.numbers, "missed": self.missed, "overcounted": self.overcounted}


async def report_exits(node):
    async for event in node.events():
        if isinstance(event, covey.Exited):
            say(exited=event.peer.name, reason=event.reason)


async def report_last_words(messages):
    async for message in messages:
        say(topic=message.topic, value=message.value)


async def main(name, peers, mode, folder, options):
    node = covey.Node(
        name, mesh="lab", evasive=120, expired=240, **options, **credentials(name, mode, folder)
    )
    member = Member(node, peers)
    async with (
        node,
        node.serve(f"double/{name}", lambda call: 2 * call.value),
        node.subscribe("words/") as words,
        node.subscribe("numbers") as numbers,
        asyncio.TaskGroup() as group,
    ):
        # Last words travel ahead of the numbers, so a peer that gets numbers holds them.
        await node.last_words(f"words/{name}", "lost")
        await node.publish(f"state/{name}", "online", keep=True)
        duties = (
            member.publish_numbers(),
            member.read_numbers(numbers),
            report_exits(node),
            report_last_words(words),
        )
        tasks = [group.create_task(duty) for duty in duties]
        commands = asyncio.StreamReader()
        await asyncio.get_running_loop().connect_read_pipe(
            lambda: asyncio.StreamReaderProtocol(commands), sys.stdin
        )
        while (command := (await commands.readline()).decode().strip()) not in ("leave", ""):
            say(done=command, **await getattr(member, command)())
        for task in tasks:
            task.cancel()


asyncio.run(
    main(sys.argv[1], sys.argv[2].split(","), sys.argv[3], Path(sys.argv[4]), json.loads(sys.argv[5]))
)
