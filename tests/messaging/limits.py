"""Tries the options that limit access or size on one transport: `python -m tests.messaging.limits TRANSPORT OPTION`.

All messages travel through the loopback. `bindtodevice` needs a host that also has `eth0`.
"""

import asyncio
import sys
from contextlib import AsyncExitStack, asynccontextmanager, suppress

import covey
from covey.errors import EndpointError, MessageTooLarge
from covey.security.null import Null
from tests.messaging.test_sealed_multicast import make_members
from tests.waiting import until

ENDPOINTS = {
    "tcp": "tcp://127.0.0.1:*",
    "mesh": "mesh://limits",
    "ipc": "ipc://@limits",
    "inproc": "inproc://limits",
    "udp": "udp://127.0.0.1:*",
    "udp-dgram": "udp://127.0.0.1:*",
    "udp-sealed": "udp://127.0.0.1:*",
    "udp-group": "udp://lo;239.192.1.1:5555",
    "epgm": "epgm://lo;239.192.1.1:5555",
    "epgm-sealed": "epgm://lo;239.192.1.1:5555",
    "tipc": "tipc://<*>",
    "tipc-group": "tipc://{9500,0}",
}
LIMITED = "limited"
REFUSED = "refused"
IGNORED = "ignored"
SILENCE = 0.3


@asynccontextmanager
async def connected(transport, **options):
    """Yield a function that sends, and the receiver, which has these options."""
    async with AsyncExitStack() as stack:
        shared = {"linger": 0}
        sending = {}
        if transport == "mesh":
            shared["node"] = await stack.enter_async_context(covey.Node(secret=covey.Secret.generate()))
        if transport.endswith("sealed"):
            sending["security"], options["security"] = make_members()
        kinds = (covey.Dgram, covey.Dgram) if transport == "udp-dgram" else (covey.Radio, covey.Dish)
        sender = await stack.enter_async_context(kinds[0](**shared, **sending))
        receiver = await stack.enter_async_context(kinds[1](**shared, **options))
        endpoint = await receiver.bind(ENDPOINTS[transport])
        if transport == "udp-dgram":
            await sender.bind(ENDPOINTS[transport])
            yield (lambda data: sender.send_to(endpoint.removeprefix("udp://"), data)), receiver
        else:
            receiver.join("")
            await sender.connect(endpoint)
            yield sender.send, receiver


async def receive(receiver, timeout):
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout):
            return (
                (await receiver.recv_multipart())[-1]
                if isinstance(receiver, covey.Dgram)
                else await receiver.recv()
            )
    return None


async def arrives(send, receiver, attempts=600):
    """Return whether a short message arrives. A RADIO drops those that it sends before the DISH has joined."""
    for _ in range(attempts):
        await send(b"probe")
        if await receive(receiver, 0.05):
            return True
    return False


async def maxmsgsize(transport):
    async with connected(transport, maxmsgsize=100) as (send, receiver):
        assert await arrives(send, receiver)
        for _ in range(5):
            await send(bytes(100))
        sizes = []
        while sizes.count(100) < 5:
            sizes.append(len(await receive(receiver, 30)))
        with suppress(MessageTooLarge):
            await send(bytes(101))
        return await receive(receiver, SILENCE) is None


async def limits_queue(transport, **limit):
    """Send single messages, as a link may pass the limit by what it reads at once."""
    async with connected(transport, **limit) as (send, receiver):
        assert await arrives(send, receiver)

        def queued():
            return sum(connection.inbox for connection in receiver.statistics().connections)

        for _ in range(12):
            before = queued()
            await send(bytes(2000))
            try:
                await until(lambda before=before: queued() > before, timeout=SILENCE)
            except TimeoutError:
                return True
        return False


async def rcvhwm(transport):
    return await limits_queue(transport, rcvhwm=4)


async def rcvhwm_bytes(transport):
    return await limits_queue(transport, rcvhwm_bytes=8000)


async def bindtodevice(transport):
    async with connected(transport, bindtodevice="lo") as (send, receiver):
        assert await arrives(send, receiver)
    async with connected(transport, bindtodevice="eth0") as (send, receiver):
        return not await arrives(send, receiver, attempts=10)


async def authenticator(transport):
    async with connected(transport, security=Null(authenticator=lambda _request: None)) as (send, receiver):
        return not await arrives(send, receiver, attempts=10)


async def zap_domain(transport):
    async with connected(transport, zap_domain="lab", zap_enforce_domain=True) as (send, receiver):
        return not await arrives(send, receiver, attempts=10)


async def outcome(transport, option):
    try:
        return LIMITED if await globals()[option](transport) else IGNORED
    except EndpointError:
        return REFUSED


if __name__ == "__main__":
    print(asyncio.run(outcome(*sys.argv[1:])))
