"""A chat without a server, between all users who run this program on the network.

    python examples/chat.py alice [SECRET_FILE]

The chat is encrypted with that secret, or with this machine's membership (`covey join`).
A line is sent to all users, `@bob hello` only to bob.
"""

import asyncio
import sys

import covey


async def chat(name: str, secret_file: str = "") -> None:
    secret = covey.Secret.load(secret_file) if secret_file else None
    async with covey.Node(name, secret=secret) as node:
        await node.join("room")
        showing = asyncio.create_task(show(node))
        async for line in await typed():
            await say(node, line.decode().strip())
        showing.cancel()


async def typed() -> asyncio.StreamReader:
    """Return a stream of typed lines. A thread that reads them would keep the program running after Ctrl-C."""
    lines = asyncio.StreamReader()
    protocol = asyncio.StreamReaderProtocol(lines)
    await asyncio.get_running_loop().connect_read_pipe(lambda: protocol, sys.stdin)
    return lines


async def show(node: covey.Node) -> None:
    async for event in node.events():
        match event:
            case covey.Entered(peer):
                show_line(f"* {peer.name} is here")
            case covey.Exited(peer, reason):
                show_line(f"* {peer.name} has left ({reason})")
            case covey.Shout(peer):
                show_line(f"{peer.name}: {event.data.decode(errors='replace')}")
            case covey.Whisper(peer):
                show_line(f"{peer.name} to you: {event.data.decode(errors='replace')}")
            case _:
                pass


def show_line(text: str) -> None:
    """Print a line without control characters, with which other users could control the terminal."""
    print("".join(character for character in text if character.isprintable()), flush=True)


async def say(node: covey.Node, line: str) -> None:
    if not line.startswith("@"):
        await node.shout("room", line.encode())
        return
    recipient, _, text = line[1:].partition(" ")
    try:
        await node.whisper(recipient, text.encode())
    except covey.NoRoute as error:
        print(f"* {error}", flush=True)


if __name__ == "__main__":
    if len(sys.argv) not in (2, 3):
        sys.exit("Give your name, as in: python examples/chat.py alice [SECRET_FILE]")
    covey.run(chat(*sys.argv[1:]))
