"""Readers of events."""

import asyncio
import gc
from uuid import UUID

import pytest

from covey.mesh.events import Entered, Exited, Missed, Offered, Recovered, Whisper
from covey.mesh.peer import Peer
from covey.mesh.streams import EVENTS_LIMIT, EventBus

PEER = Peer(UUID(int=1), "a", "tcp://10.0.0.1:1")


async def test_the_first_reader_gets_earlier_events() -> None:
    bus = EventBus()
    bus.emit(Entered(PEER))
    first, second = bus.open([]), bus.open([Entered(PEER)])
    assert await anext(first) == await anext(second) == Entered(PEER)
    bus.emit(Whisper(PEER, (b"x",)))
    assert await anext(first) == await anext(second) == Whisper(PEER, (b"x",))


async def test_internal_events_reach_interceptors_but_no_reader() -> None:
    bus, seen = EventBus(), []
    bus.add_interceptor(seen.append)
    bus.emit(Recovered(PEER))
    bus.end()
    assert (seen, [event async for event in bus.open(())]) == ([Recovered(PEER)], [])


async def test_a_slow_reader_learns_how_much_it_missed() -> None:
    bus = EventBus()
    stream = bus.open([])
    for number in range(EVENTS_LIMIT + 5):
        bus.emit(Whisper(PEER, (str(number).encode(),)))
    assert await anext(stream) == Missed(5)
    assert await anext(stream) == Whisper(PEER, (b"5",))
    assert (stream.missed, bus.missed) == (5, 5)


async def test_large_whispers_do_not_fill_the_memory() -> None:
    bus = EventBus()
    stream = bus.open([])
    large = (bytes(1 << 20),)
    for _ in range(300):
        bus.emit(Whisper(PEER, large))
    assert await anext(stream) == Missed(44)


async def test_the_byte_limit_is_lower_before_the_first_reader() -> None:
    bus = EventBus()
    for _ in range(20):
        bus.emit(Whisper(PEER, (bytes(1 << 20),)))
    stream = bus.open([])
    for _ in range(20):
        bus.emit(Whisper(PEER, (bytes(1 << 20),)))
    assert await anext(stream) == Missed(4)
    assert stream.missed == 4


async def test_a_forgotten_reader_is_not_kept_alive() -> None:
    bus = EventBus()
    bus.open([])
    stream = bus.open([])
    del stream
    gc.collect()
    bus.emit(Entered(PEER))
    assert len(bus._streams) == 0


async def test_an_unreferenced_task_keeps_reading() -> None:
    bus, seen = EventBus(), []

    async def read() -> None:
        seen.extend([event async for event in bus.open(())])

    asyncio.create_task(read())  # noqa: RUF006 - that is what is tested
    await asyncio.sleep(0)
    gc.collect()
    bus.emit(Missed(1))
    bus.end()
    await asyncio.sleep(0)
    assert seen == [Missed(1)]


async def test_the_end_reaches_current_and_future_readers() -> None:
    bus = EventBus()
    stream = bus.open([])
    reader = asyncio.create_task(anext(stream, None))
    await asyncio.sleep(0)
    bus.end()
    assert await reader is None
    assert [event async for event in bus.open([])] == []


async def test_any_event_wakes_tasks_that_wait_for_a_change() -> None:
    bus = EventBus()
    waiters = [asyncio.create_task(bus.wait_change()) for _ in range(3)]
    await asyncio.sleep(0)
    waiters[0].cancel()
    bus.emit(Entered(PEER))
    results = await asyncio.gather(*waiters, return_exceptions=True)
    assert results[1:] == [None, None]


async def test_a_closed_reader_receives_nothing_more() -> None:
    bus = EventBus()
    async with bus.open([]) as stream:
        bus.emit(Entered(PEER))
    bus.emit(Entered(PEER))
    with pytest.raises(StopAsyncIteration):
        await anext(stream)


@pytest.mark.parametrize(("services", "changes"), [(0, 2000), (200, 100)])
async def test_after_many_changes_the_first_reader_starts_with_the_present(services, changes) -> None:
    bus = EventBus()
    bus.emit(Whisper(PEER, (b"early",)))
    offered = frozenset(map(str, range(services)))
    for _ in range(changes):
        bus.emit(Offered(Peer(UUID(int=2), "b", "", services=offered), "0"))
    bus.emit(Whisper(PEER, (b"late",)))
    assert (len(bus._early._queue), bus.missed) == (2, 0)
    stream = bus.open([Entered(PEER)])
    bus.emit(Exited(PEER, "goodbye"))
    bus.end()
    whispers = [Whisper(PEER, (b"early",)), Whisper(PEER, (b"late",))]
    assert [event async for event in stream] == [
        Missed(changes),
        Entered(PEER),
        *whispers,
        Exited(PEER, "goodbye"),
    ]
