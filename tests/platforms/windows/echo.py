"""An echo server on covey or libzmq sockets: `echo.py tcp covey|libzmq`, `echo.py datagrams FROM TO`."""

import asyncio
import sys
from typing import Any

import covey


async def echo_covey() -> None:
    async with covey.Rep() as rep:
        print((await rep.bind("tcp://127.0.0.1:*")).rpartition(":")[2], flush=True)
        while True:
            await rep.send(await rep.recv())


def echo_libzmq() -> None:
    """Forward each message from covey's REQ to a libzmq REP, and return its reply."""
    import zmq

    rep = zmq.Context().socket(zmq.REP)
    print(rep.bind_to_random_port("tcp://127.0.0.1"), flush=True)
    while True:
        rep.send(rep.recv())


async def forward_to_libzmq() -> None:
    """Connect covey's REQ to libzmq's REP, both on Windows."""
    import zmq

    rep = zmq.Context().socket(zmq.REP)
    port = rep.bind_to_random_port("tcp://127.0.0.1")
    async with covey.Req() as req:
        await req.connect(f"tcp://127.0.0.1:{port}")
        for size in (1, 3_000_000):
            await req.send(b"x" * size)
            rep.send(await asyncio.to_thread(rep.recv))
            print(len(await req.recv()), flush=True)


async def echo_datagrams(source: str, target: str) -> None:
    receiver: Any
    sender: Any
    options = {}
    if source.startswith("epgm"):
        receiver, sender = covey.Sub(), covey.Pub()
        receiver.subscribe(b"")
    else:
        receiver, sender, options = covey.Dish(), covey.Radio(), {"group": "g"}
        receiver.join("g")
    async with receiver, sender:
        await receiver.bind(source)
        await sender.connect(target)
        print("ready", flush=True)
        while True:
            await sender.send(await receiver.recv() + b" and back", **options)


match sys.argv[1:]:
    case ["covey"]:
        asyncio.run(echo_covey())
    case ["libzmq"]:
        echo_libzmq()
    case ["both"]:
        asyncio.run(forward_to_libzmq())
    case [source, target]:
        asyncio.run(echo_datagrams(source, target))
