"""An asynchronous authenticator leaves nothing behind if its link closes."""

import asyncio
import inspect
from types import SimpleNamespace

from covey.security.mechanism import AuthenticationRequest
from covey.transports.authentication import authenticate_peer


async def test_a_verdict_that_is_cancelled_before_it_starts_is_closed():
    reply, tasks, verdicts = asyncio.sleep(0), [], []
    settings = SimpleNamespace(
        security=SimpleNamespace(authenticator=lambda _: reply),
        connection=SimpleNamespace(handshake_timeout=0),
        zap_domain="",
        routing_id=b"",
    )

    def spawn(coroutine, name):
        tasks.append(asyncio.create_task(coroutine, name=name))
        return tasks[-1]

    request = AuthenticationRequest(mechanism="PLAIN", credentials=(b"user", b"password"))
    authenticate_peer(settings, request, "127.0.0.1:1", spawn, verdicts.append)
    tasks[0].cancel()
    await asyncio.wait(tasks)
    assert inspect.getcoroutinestate(reply) == inspect.CORO_CLOSED
    assert not verdicts
