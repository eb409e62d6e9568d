"""A member of a protected mesh that whispers numbers: `exchange.py NAME SECRET_FILE`, or a membership's folder.

It prints `{"ready": PORT, "topics": PORT}`, then `{"met": NAME}` for each peer that enters. On the input line `NAME
COUNT`, it whispers that many numbered messages to the peer, waits for the reply to the last one, and prints the elapsed
time. Anomalies (a reordered message, an unknown sender, a lost member) are listed in `anomalies`.
"""

import asyncio
import json
import resource
import sys
import time
from pathlib import Path
from typing import Any

import covey
from covey.mesh.events import Entered, Exited, Whisper
from covey.mesh.peer import Peer

__all__: list[str] = []

_SIZE = 100
_DONE = b"that was the last one"
_TEXT = b" members only "


def say(**line: Any) -> None:
    print(json.dumps(line), flush=True)


def peak_memory() -> int:
    """Return this program's peak resident memory in MiB; `ru_maxrss` would include its parent's."""
    status = Path("/proc/self/status").read_text()
    return next(int(line.split()[1]) for line in status.splitlines() if line.startswith("VmHWM")) // 1024


class Member:
    """Receives and counts whispers."""

    def __init__(self, node: covey.Node) -> None:
        self.node = node
        self.anomalies: list[str] = []
        self.heard = 0
        self.done = asyncio.Event()

    async def listen(self) -> None:
        async for event in self.node.events():
            match event:
                case Entered(peer=peer):
                    if peer.name not in ("a", "b", "late"):
                        self.anomalies.append(f"{peer.name} entered")
                    say(met=peer.name)
                case Exited(peer=peer):
                    self.anomalies.append(f"{peer.name} left")
                case Whisper(peer=peer, frames=(data,)):
                    await self.handle_whisper(peer, data)

    async def handle_whisper(self, peer: Peer, data: bytes) -> None:
        if data == _DONE:
            self.done.set()
            return
        number = data[:8]
        text = data[8:-8].strip(b".")
        left = data[-8:]
        if int(number, 16) != self.heard % (1 << 32) or text != _TEXT:
            self.anomalies.append(f"{data[:40]!r} instead of number {self.heard}")
        self.heard += 1
        if int(left, 16) == 0:
            self.heard = 0
            await self.node.whisper(peer, _DONE)

    async def send(self, name: str, count: int) -> None:
        self.done.clear()
        start = time.perf_counter()
        for number in range(count):
            await self.node.whisper(
                name, b"%08x%s%08x" % (number, _TEXT.center(_SIZE, b"."), count - 1 - number)
            )
        await self.done.wait()
        say(sent=count, seconds=time.perf_counter() - start)

    def report(self) -> None:
        usage = resource.getrusage(resource.RUSAGE_SELF)
        statistics = self.node.statistics()
        say(
            anomalies=self.anomalies,
            refused=statistics.refused,
            malformed=statistics.malformed,
            memory=peak_memory(),
            cpu=usage.ru_utime + usage.ru_stime,
        )


async def main(name: str, trust: covey.Authority | covey.Secret) -> None:
    lines = asyncio.StreamReader()
    loop = asyncio.get_running_loop()
    await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(lines), sys.stdin)
    async with covey.Node(name, mesh="attacked", trust=trust) as node:
        member = Member(node)
        listening = asyncio.create_task(member.listen())
        say(ready=int(node.endpoint.rpartition(":")[2]), topics=node.topics_port)
        while words := (await lines.readline()).split():
            if words == [b"report"]:
                member.report()
            else:
                await member.send(words[0].decode(), int(words[1]))
        listening.cancel()


if __name__ == "__main__":
    path = Path(sys.argv[2])
    asyncio.run(main(sys.argv[1], covey.Authority(path) if path.is_dir() else covey.Secret.load(path)))
