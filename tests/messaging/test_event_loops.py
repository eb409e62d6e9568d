"""Sockets and the process around them: several event loops, and children that were forked."""

import asyncio
import os
import signal

import pytest

from covey.errors import StateError
from covey.messaging import Pub, Pull, Push
from covey.messaging.events import Disconnected
from tests.marks import forks_with_threads
from tests.messaging.helpers import connected, soon


def test_a_socket_may_be_created_before_there_is_a_loop() -> None:
    push, pull = Push(), Pull()

    async def use() -> None:
        await push.connect(await pull.bind("tcp://127.0.0.1:*"))
        await push.send(b"x")
        assert await soon(pull.recv()) == b"x"
        await push.close()
        await pull.close()

    asyncio.run(use())


def test_a_connected_socket_refuses_use_from_another_loop() -> None:
    push, pull, pub = Push(), Pull(), Pub()

    async def first() -> None:
        await pub.bind("tcp://127.0.0.1:*")
        await push.connect(await pull.bind("tcp://127.0.0.1:*"))
        await push.send(b"x")
        assert await soon(pull.recv()) == b"x"

    async def second() -> None:
        for use in (push.send(b"y"), pull.recv(), pub.wait_subscribed(), push.connect("tcp://127.0.0.1:9")):
            with pytest.raises(StateError, match="event loop"):
                await use
        for socket in (push, pull, pub):
            await soon(socket.close())

    asyncio.run(first())
    asyncio.run(second())


@pytest.mark.integration
@forks_with_threads
async def test_a_forked_child_does_not_keep_connections_open() -> None:
    async with connected(Pull(), Push()) as (pull, push):
        child = os.fork()
        if child == 0:
            signal.pause()
            os._exit(0)
        try:
            events = pull.events()
            await push.close()
            async for event in events:
                if isinstance(event, Disconnected):
                    break
        finally:
            os.kill(child, signal.SIGKILL)
            await asyncio.to_thread(os.waitpid, child, 0)
