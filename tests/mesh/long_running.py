"""Runs a node through all kinds of peer traffic while a resource is missing: `long_running.py MODE SECRET`.

MODE says what is missing: `files` (every import fails) or `descriptors` (none is free while the first peer comes).
"""

import asyncio
import os
import resource
import signal
import subprocess
import sys
from typing import Any

import covey

PEER = """
import asyncio, sys, covey

async def main():
    trust = covey.Secret.load(sys.argv[2]) if sys.argv[2] else "open"
    async with (
        covey.Node(sys.argv[1], mesh="lab", trust=trust, interface="lo") as node,
        node.serve("echo " + node.name, lambda call: call.data),
        node.subscribe("question") as questions,
    ):
        await node.join("all")
        await node.publish("state", node.name, keep=True)
        async for question in questions:
            await node.publish("answer", question.value)
            await node.whisper("survivor", b"whispered")

asyncio.run(main())
"""


class NoFiles:
    """Refuses every import of a module that is not loaded."""

    def __init__(self) -> None:
        self.wanted: list[str] = []

    def find_spec(self, name: str, _path: object = None, _target: object = None) -> None:
        self.wanted.append(name)
        raise ModuleNotFoundError(f"no file of {name} is left", name=name)


def take_descriptors() -> list[int]:
    """Use up all file descriptors."""
    resource.setrlimit(resource.RLIMIT_NOFILE, (96, 96))
    taken = []
    while True:
        try:
            taken.append(os.open("/dev/null", os.O_RDONLY))
        except OSError:
            return taken


async def next_of(events: covey.mesh.EventStream, kind: type) -> Any:
    async for event in events:
        if isinstance(event, kind):
            return event
    raise AssertionError("the events ended")


async def talk(node: covey.Node, name: str) -> None:
    """Exchange every kind of message with a peer."""
    async with node.subscribe("state") as states, node.subscribe("answer") as answers:
        while (await anext(states)).value != name:
            pass
        await node.wait_subscribed("question")
        await node.publish("question", 42)
        assert (await anext(answers)).value == 42
    await node.wait_for_service(f"echo {name}")
    assert await node.call(f"echo {name}", b"called") == b"called"
    await node.whisper(name, b"hello")
    assert await node.shout("all", b"hello") == 1
    assert [message.value for message in await node.get("state") if message.sender.name == name] == [name]


async def main(mode: str, path: str) -> None:
    trust = covey.Secret.load(path) if path else "open"
    peers: dict[str, subprocess.Popen[bytes]] = {}
    files = NoFiles()

    def start(name: str) -> None:
        peers[name] = subprocess.Popen([sys.executable, "-c", PEER, name, path], stdin=subprocess.DEVNULL)

    try:
        async with covey.Node("survivor", mesh="lab", trust=trust, interface="lo") as node:
            events = node.events()
            await node._running._load()
            start("first")
            if mode == "files":
                sys.meta_path.insert(0, files)  # type: ignore[arg-type]
                sys.path_importer_cache.clear()
            else:
                taken = take_descriptors()
                await next_of(events, covey.Entered)
                await asyncio.sleep(1)  # Operations that need a connection fail in the meantime.
                for message in taken:
                    os.close(message)
            await talk(node, "first")
            peers["first"].kill()
            assert (await next_of(events, covey.Exited)).reason == "link lost"
            start("second")
            await talk(node, "second")
            peers["second"].send_signal(signal.SIGSTOP)
            await next_of(events, covey.Evasive)
            peers["second"].send_signal(signal.SIGCONT)
            await talk(node, "second")
            peers["second"].send_signal(signal.SIGINT)
            assert (await next_of(events, covey.Exited)).reason == "goodbye"
    finally:
        for peer in peers.values():
            peer.kill()
    print("wanted:", *files.wanted)


if __name__ == "__main__":
    asyncio.run(asyncio.wait_for(main(*sys.argv[1:]), 100))
