"""NOISE under real sockets on loopback."""

import asyncio
from contextlib import AsyncExitStack

import pytest

import covey
from covey.security.curve.keys import CurveKeys
from covey.security.mechanism import AuthenticationReply, Security
from covey.security.noise.security import NoiseClient, NoiseServer

SERVER = CurveKeys.generate()
CLIENT = CurveKeys.generate()
PSK = bytes(range(32))


def known(key: bytes) -> bool:
    return key == SERVER.public_bytes


PAIRS = {
    "XX": (NoiseClient(CLIENT, is_trusted=known, cipher="AEGIS"), NoiseServer(SERVER)),
    "IK": (
        NoiseClient(CLIENT, SERVER.public, cipher="AESGCM"),
        NoiseServer(SERVER, lambda request: AuthenticationReply(200)),
    ),
    "XXpsk3": (NoiseClient(CLIENT, psk=PSK, cipher="ChaChaPoly"), NoiseServer(SERVER, psk=PSK)),
}


@pytest.mark.parametrize("pattern", PAIRS)
async def test_messages_are_delivered(pattern: str) -> None:
    client, server = PAIRS[pattern]
    async with (
        asyncio.timeout(60),
        covey.Router(security=server) as router,
        covey.Dealer(security=client) as dealer,
    ):
        await dealer.connect(await router.bind("tcp://127.0.0.1:*"))
        for size in (0, 1, 70_000, 1_000_000):
            await dealer.send_multipart([b"part", bytes(size)])
            peer, *parts = await router.recv_multipart()
            assert parts == [b"part", bytes(size)]
            await router.send_multipart([peer, bytes(size), b"back"])
            assert await dealer.recv_multipart() == [bytes(size), b"back"]


async def test_subscriptions_are_delivered() -> None:
    client, server = PAIRS["XXpsk3"]
    async with asyncio.timeout(60), covey.Pub(security=server) as pub, covey.Sub(security=client) as sub:
        sub.subscribe(b"temp/")
        await sub.connect(await pub.bind("tcp://127.0.0.1:*"))
        await pub.wait_subscribed(b"temp/")
        await pub.send(b"temp/kitchen")
        assert await sub.recv() == b"temp/kitchen"


@pytest.mark.integration
@pytest.mark.parametrize(
    "security",
    [NoiseClient(CLIENT, psk=bytes(32)), NoiseClient(CLIENT, SERVER.public), None],
    ids=["other psk", "no psk", "NULL"],
)
async def test_unauthenticated_clients_are_refused(security: Security | None) -> None:
    client, server = PAIRS["XXpsk3"]
    async with asyncio.timeout(60), covey.Pull(security=server) as pull, covey.Push(security=client) as push:
        endpoint = await pull.bind("tcp://127.0.0.1:*")
        outsider = covey.Push(security=security) if security is not None else covey.Push()
        async with outsider:
            await outsider.connect(endpoint)
            await push.connect(endpoint)
            await push.send(b"from a member")
            assert await pull.recv() == b"from a member"
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(0.2):
                    await outsider.wait_connected()


async def test_data_queued_for_slow_readers_is_not_overwritten() -> None:
    """Connections of a thread seal into the same memory, and the kernel takes only a part of what they send."""
    client, server = PAIRS["IK"]
    count = 300
    async with AsyncExitStack() as opened:
        ends: list[tuple[covey.Push, covey.Pull]] = []
        for _ in range(2):
            push = await opened.enter_async_context(covey.Push(security=client, sndbuf=100_000, linger=0))
            pull = await opened.enter_async_context(covey.Pull(security=server, rcvbuf=100_000, rcvhwm=5))
            await push.connect(await pull.bind("tcp://127.0.0.1:*"))
            ends.append((push, pull))

        def text(end: int, number: int) -> bytes:
            return bytes((end, number % 251)) * (20_000 + 50 * number)

        async def send(end: int) -> None:
            for number in range(count):
                await ends[end][0].send(text(end, number))

        async with asyncio.timeout(30), asyncio.TaskGroup() as group:
            for end in range(2):
                group.create_task(send(end))
            for number in range(count):
                for end in range(2):
                    assert await ends[end][1].recv() == text(end, number)
