"""Sends a file to any number of machines at once. Four or more on one wired network share it by multicast.

    python examples/share.py share model.bin
    python examples/share.py fetch model.bin /srv/model.bin

The machines must be in one mesh: run `covey invite` on one, and `covey join CODE` on the others.

Each receiver asks for the blocks that it lacks, and the sender publishes the blocks that anyone has asked for. So a
receiver may start late, lose its network or be restarted. PATH appears only when every block has the right SHA-256.
"""

import argparse
import asyncio
import glob
import hashlib
import logging
import math
import os
import sys
import time
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import BinaryIO
from uuid import UUID

import covey

BLOCK_SIZE = 1 << 20
ASK_AGAIN_AFTER = 2.0
"""Seconds without a block after which a receiver repeats its request."""
GATHER_TIME = 1.0
"""Seconds for which the sender waits for further receivers, unless it knows their number."""


@dataclass
class Manifest:
    """One version of a file."""

    size: int
    hashes: list[bytes]

    @property
    def version(self) -> str:
        """A name for the content."""
        return sha256(b"".join(self.hashes)).hex()[:16]

    @property
    def channel(self) -> str:
        """The topic of this version's blocks, and the service that takes requests for them."""
        return f"blocks/{self.version}"


class Progress:
    """Shows how many blocks are done: in one line on a terminal, and otherwise in a line every five seconds."""

    def __init__(self, action: str, total: int) -> None:
        self.action = action
        self.total = total
        self.next_at = 0.0

    def show(self, done: int) -> None:
        """Print the state, if that is due."""
        is_live = sys.stderr.isatty() and done < self.total
        if done == self.total or time.monotonic() >= self.next_at:
            self.next_at = time.monotonic() + (0.1 if is_live else 5)
            print(
                f"{self.action}: {done} of {self.total} MiB", end="\r" if is_live else "\n", file=sys.stderr
            )


def sha256(data: bytes) -> bytes:
    return hashlib.sha256(data).digest()


def read_block(file: BinaryIO, number: int) -> tuple[bytes, bytes]:
    """Return a block and its hash."""
    file.seek(number * BLOCK_SIZE)
    data = file.read(BLOCK_SIZE)
    return data, sha256(data)


async def scan(file: BinaryIO) -> Manifest:
    """Return the manifest of what a file holds now."""
    manifest = Manifest(file.seek(0, os.SEEK_END), [])
    progress = Progress("reading", math.ceil(manifest.size / BLOCK_SIZE))
    for number in range(progress.total):
        _, digest = await asyncio.to_thread(read_block, file, number)
        manifest.hashes.append(digest)
        progress.show(number + 1)
    return manifest


# -- the sender


async def share(node: covey.Node, path: Path, name: str, receivers: int) -> None:
    """Offer a file until it changes, or until `receivers` have it."""
    wanted: set[int] = set()
    waiting: set[UUID] = set()
    finished: set[UUID] = set()

    def request(call: covey.Call[set[int]]) -> None:
        """Note the blocks that a receiver lacks. It asks for none when it has the file."""
        wanted.update(number for number in call.value if 0 <= number < len(manifest.hashes))
        waiting.add(call.peer.uuid)
        if not call.value:
            finished.add(call.peer.uuid)
            print(f"{call.peer.name} has the file", file=sys.stderr)

    # A repeated request queues blocks twice, so a receiver may leave without messages although it has the file.
    logging.getLogger("covey.mesh.topics.publishing.uploads").setLevel(logging.ERROR)
    modified = await modification_time(path)
    with path.open("rb") as file:
        manifest = await scan(file)
        async with (
            node.serve(manifest.channel, request, type=set[int]),
            node.serve(f"files/{name}", lambda _: manifest),
        ):
            print(f"sharing {name}; waiting for {receivers or 'any'} receivers", file=sys.stderr)
            while not receivers or len(finished) < receivers:
                await asyncio.sleep(0.05)
                if await modification_time(path) != modified:
                    raise OSError(f"{path} has changed; share it again")
                if wanted and len(waiting) >= receivers:
                    expected = len(waiting - finished) if receivers else sys.maxsize
                    with suppress(TimeoutError):
                        await node.wait_subscribed(manifest.channel, expected, timeout=GATHER_TIME)
                    await send_blocks(node, file, manifest, wanted)


async def modification_time(path: Path) -> int:
    return (await asyncio.to_thread(path.stat)).st_mtime_ns


async def send_blocks(node: covey.Node, file: BinaryIO, manifest: Manifest, wanted: set[int]) -> None:
    """Publish the blocks that are wanted now, and remove them from that set."""
    channel = manifest.channel
    progress = Progress("sending", len(wanted))
    for done, number in enumerate(sorted(wanted), 1):
        data, digest = await asyncio.to_thread(read_block, file, number)
        if digest != manifest.hashes[number]:
            raise OSError(f"{file.name} has changed; share it again")
        wanted.discard(number)
        await node.publish(channel, data, wait=True, properties={"block": str(number)})
        progress.show(done)


# -- a receiver


async def fetch(node: covey.Node, name: str, path: Path, timeout: float | None) -> None:
    """Fetch a file. If its sender disappears, continue with the next one that offers the name."""
    while True:
        print(f"waiting for {name}", file=sys.stderr)
        try:
            await node.wait_for_service(f"files/{name}", timeout=timeout)
        except TimeoutError:
            raise OSError(f"no machine of this mesh shares {name}; `covey peers` lists them") from None
        try:
            manifest = await node.call(f"files/{name}", type=Manifest)
            await fetch_version(node, manifest, path)
            break
        except (covey.NoService, covey.ProviderGone, covey.CallTimeout) as error:
            print(f"lost the sender: {error}", file=sys.stderr)
            await asyncio.sleep(ASK_AGAIN_AFTER)
    print(f"saved {path}", file=sys.stderr)
    with suppress(covey.NoService, covey.CallFailed):
        await node.call(manifest.channel, [])


async def fetch_version(node: covey.Node, manifest: Manifest, path: Path) -> None:
    """Complete the partial file of this version, and give it its final name."""
    part = path.with_name(f"{path.name}.{manifest.version}.part")
    for other in path.parent.glob(f"{glob.escape(path.name)}.{'[0-9a-f]' * 16}.part"):
        if other != part:
            other.unlink()
    part.touch()
    with part.open("r+b") as file:
        present = set(enumerate((await scan(file)).hashes))
        missing = {number for number, _ in set(enumerate(manifest.hashes)) - present}
        await receive_blocks(node, file, manifest, missing)
        file.truncate(manifest.size)
        await asyncio.to_thread(os.fsync, file)
    part.replace(path)


async def receive_blocks(node: covey.Node, file: BinaryIO, manifest: Manifest, missing: set[int]) -> None:
    def store(number: int, data: bytes) -> None:
        if sha256(data) != manifest.hashes[number]:
            raise OSError(f"block {number} has the wrong hash")
        file.seek(number * BLOCK_SIZE)
        file.write(data)

    progress = Progress("receiving", len(manifest.hashes))
    async with node.subscribe(manifest.channel, exact=True) as blocks:
        while missing:
            await node.call(manifest.channel, sorted(missing))
            with suppress(TimeoutError):
                while missing:
                    block = await blocks.next(timeout=ASK_AGAIN_AFTER)
                    number = int(block.properties["block"])
                    if number in missing:
                        await asyncio.to_thread(store, number, block.data)
                        missing.remove(number)
                        progress.show(progress.total - len(missing))


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    commands = parser.add_subparsers(dest="command", required=True)
    sender = commands.add_parser("share", help="offer a file until Ctrl-C")
    sender.add_argument("path", type=Path, metavar="FILE")
    sender.add_argument("--name", help="the name that receivers ask for; default: that of the file")
    sender.add_argument(
        "--receivers",
        type=int,
        default=0,
        metavar="N",
        help="start when N are waiting, and exit when N have the file",
    )
    receiver = commands.add_parser(
        "fetch", help="fetch a file; run it again to continue after an interruption"
    )
    receiver.add_argument("name", metavar="NAME")
    receiver.add_argument(
        "path", type=Path, metavar="PATH", help="where to save it; replaces an existing file"
    )
    receiver.add_argument("--timeout", type=float, metavar="SECONDS", help="how long to wait for a sender")
    arguments = parser.parse_args()
    if arguments.command == "share" and not arguments.path.is_file():
        parser.error(f"{arguments.path} is not a file")
    if arguments.command == "fetch" and not may_replace(arguments.path):
        parser.error("PATH must name a regular file in an existing folder")
    return arguments


def may_replace(path: Path) -> bool:
    """Return whether a file may get this name. Renaming would destroy a device such as /dev/null."""
    return path.is_file() if path.exists() else path.parent.is_dir()


async def main(arguments: argparse.Namespace) -> None:
    async with covey.Node() as node:
        if arguments.command == "share":
            await share(node, arguments.path, arguments.name or arguments.path.name, arguments.receivers)
        else:
            await fetch(node, arguments.name, arguments.path, arguments.timeout)


if __name__ == "__main__":
    try:
        covey.run(main(parse_arguments()))
    except (OSError, covey.CoveyError) as error:
        sys.exit(f"error: {error}")
