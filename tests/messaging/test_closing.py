"""Closing a socket wakes every task that waits for it, however many tasks close it."""

import asyncio
import gc

import pytest

from covey.messaging import Pull, Push
from covey.messaging.events import Closed, Connected, EventStream, SocketEvent
from tests.messaging.helpers import TIMEOUT, soon

NOBODY = "tcp://127.0.0.1:9"


@pytest.mark.integration
async def test_a_cancelled_block_exits_despite_unsendable_messages() -> None:
    async def work() -> None:
        async with Push() as push:
            await push.connect(NOBODY)
            await push.send(b"nobody takes it")
            await asyncio.get_running_loop().create_future()

    working = asyncio.create_task(work())
    await asyncio.sleep(0.05)
    working.cancel()
    ended, _ = await asyncio.wait([working], timeout=TIMEOUT)
    assert ended
    assert working.cancelled()


async def test_the_error_that_ended_a_block_is_reported_while_messages_are_queued(
    caplog: pytest.LogCaptureFixture,
) -> None:
    class ImpatientPush(Push):
        warns_after = 0.0

    async def fail() -> None:
        async with ImpatientPush(linger=100) as push:
            await push.connect(NOBODY)
            await push.send(b"nobody takes it")
            raise LookupError("a bug")

    with pytest.raises(LookupError, match="a bug"):
        await fail()
    assert "LookupError: a bug" in caplog.text


async def test_a_block_may_be_left_while_another_task_closes_the_socket() -> None:
    async with Push(linger=60_000) as push:
        await push.connect(NOBODY)
        await push.send(b"nobody takes it")
        closing = asyncio.create_task(push.close(linger=100))
        await asyncio.sleep(0)
    assert push.closed
    assert await soon(closing) == 1


async def test_an_immediate_close_ends_a_lingering_close() -> None:
    push = Push()
    await push.connect(NOBODY)
    await push.send(b"nobody takes it")
    patient = asyncio.create_task(push.close())
    await asyncio.sleep(0)
    assert await soon(push.close(linger=0)) == 1
    assert await soon(patient) == 0


async def test_the_event_stream_of_a_closed_socket_ends() -> None:
    push = Push()
    await push.close()
    assert await soon(_read_all(push.events())) == []


async def test_several_tasks_may_read_one_stream_of_events() -> None:
    push = Push()
    events = push.events()
    readers = [asyncio.create_task(_read_all(events)) for _ in range(2)]
    await asyncio.sleep(0)
    await push.close()
    assert sorted(await soon(asyncio.gather(*readers)), key=len) == [[], [Closed("", 0)]]


def test_an_unclosed_socket_warns() -> None:
    async def forget() -> None:
        push = Push()
        await push.connect(NOBODY)
        await push.send(b"lost")

    def run() -> None:
        asyncio.run(forget())
        gc.collect()

    with pytest.warns(ResourceWarning, match=r"covey.Push .* was not closed"):
        run()


async def _read_all(events: EventStream) -> list[SocketEvent]:
    return [event async for event in events]


async def test_closing_during_the_handshake_sends_queued_messages() -> None:
    async with Pull() as pull:
        push = Push()
        events = push.events()
        await push.connect(await pull.bind("tcp://127.0.0.1:*"))
        await push.send(b"last words")
        while not isinstance(await soon(events.__anext__()), Connected):
            pass
        assert await soon(push.close()) == 0
        assert await soon(pull.recv()) == b"last words"
