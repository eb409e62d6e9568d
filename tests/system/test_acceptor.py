"""Accepting connections, including under a flood of unwanted ones."""

import asyncio
import socket
from contextlib import ExitStack

import pytest

from covey.system import acceptor
from covey.system.acceptor import Acceptor
from tests.waiting import until

CALLERS = 200


@pytest.mark.parametrize(("belongs", "expected"), [(True, CALLERS), (False, acceptor._ACCEPTS_PER_WAKE)])
async def test_accepting_pauses_after_many_refusals(belongs: bool, expected: int) -> None:
    came: list[socket.socket] = []
    failures: list[OSError] = []
    with ExitStack() as stack:
        listening = stack.enter_context(socket.socket())
        listening.bind(("127.0.0.1", 0))
        listening.listen(CALLERS)
        listening.setblocking(False)
        for _ in range(CALLERS):
            caller = stack.enter_context(socket.socket())
            caller.connect(listening.getsockname())

        def accepted(sock: socket.socket, _address) -> bool:
            came.append(stack.enter_context(sock))
            return belongs

        door = Acceptor(listening, accepted, failures.append, refusal_pause=3600.0)
        stack.callback(door.stop)
        await until(lambda: len(came) >= expected)
        await asyncio.sleep(0.05)
        assert (len(came), failures) == (expected, [])
