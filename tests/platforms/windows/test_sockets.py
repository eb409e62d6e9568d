"""covey's sockets on Windows, connected to those on Linux and to libzmq on Windows."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from pathlib import Path

import pytest

import covey
from tests.lan.host import environment
from tests.lan.program import Program

Echo = Callable[..., Awaitable[Program]]


@pytest.fixture
async def echo(windows: Sequence[str]) -> AsyncIterator[Echo]:
    """Start `echo.py` on Windows."""
    started: list[Program] = []

    async def start(*arguments: str) -> Program:
        command = [*windows, str(Path(__file__).with_name("echo.py"))]
        started.append(await Program.start(command, arguments, environment()))
        return started[-1]

    yield start
    for program in started:
        await program.close()


@pytest.mark.parametrize("peer", ["covey", "libzmq"])
async def test_linux_talks_to_windows_by_tcp(echo: Echo, peer: str) -> None:
    port = (await (await echo(peer)).readline(60.0)).strip()
    async with covey.Req() as req:
        await req.connect(f"tcp://127.0.0.1:{port}")
        for message in (b"short", b"x" * 3_000_000):
            await req.send(message)
            assert await req.recv() == message


async def test_covey_talks_to_libzmq_on_windows(echo: Echo) -> None:
    program = await echo("both")
    assert [int(await program.readline(60.0)) for _ in range(2)] == [1, 3_000_000]


@pytest.mark.parametrize(
    "address", ["udp://127.0.0.1:{}", "udp://127.0.0.1;239.192.1.1:{}", "epgm://127.0.0.1;239.192.1.1:{}"]
)
async def test_datagrams_go_both_ways(echo: Echo, address: str) -> None:
    to_windows, to_linux = address.format(5601), address.format(5602)
    program = await echo(to_windows, to_linux)
    assert (await program.readline(60.0)).strip() == "ready"
    if address.startswith("epgm"):
        async with covey.Sub() as sub, covey.Pub() as pub:
            sub.subscribe(b"")
            await sub.bind(to_linux)
            await pub.connect(to_windows)
            heard = await until_heard(pub.send, sub)
    else:
        async with covey.Dish() as dish, covey.Radio() as radio:
            dish.join("g")
            await dish.bind(to_linux)
            await radio.connect(to_windows)
            heard = await until_heard(lambda data: radio.send(data, group="g"), dish)
    assert heard == b"there and back"


async def test_windows_own_rules_are_followed(windows: Sequence[str]) -> None:
    program = await Program.start([*windows, str(Path(__file__).with_name("rules.py"))], [], environment())
    try:
        done = await program.finish(60.0)
    finally:
        await program.close()
    assert done.output.splitlines() == [
        "the port is in use by another program, or reserved by the system; choose another or *",
        "in use by another program, or reserved by the system; stop that program, which does not share it, "
        "or choose another port",
        "True False",
        "True",
    ], done.errors


async def until_heard(send: Callable[[bytes], Awaitable[None]], receiver: covey.Sub | covey.Dish) -> bytes:
    """Send until a reply arrives, because multicast that is sent before the receiver joins is lost."""
    answer = asyncio.create_task(receiver.recv())
    async with asyncio.timeout(30):
        while not answer.done():
            await send(b"there")
            await asyncio.wait([answer], timeout=0.2)
    return answer.result()
