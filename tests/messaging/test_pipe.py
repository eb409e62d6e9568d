"""Pipes: high-water marks, what survives a lost link, what is counted."""

import asyncio
from collections import deque
from typing import Any

from covey.messaging.batching import Flusher
from covey.messaging.pipe import Limits, Pipe
from covey.transports.link import Link, Message
from covey.transports.zmtp.events import PeerProperties

LIMITS = Limits(10, 10)
PROPERTIES = PeerProperties("PULL", b"", "NULL", "", 1, {})


class FakeHost:
    def __init__(self) -> None:
        self.heard: list[str] = []
        self.lost = 0

    def pipe_ready(self, pipe: Pipe) -> None:
        self.heard.append("ready")

    def pipe_received(self, pipe: Pipe, messages: list[Message]) -> list[Any]:
        return [message for message in messages if message != b"drop"]

    def pipe_readable(self, pipe: Pipe) -> None:
        self.heard.append("readable")

    def pipe_writable(self, pipe: Pipe) -> None:
        self.heard.append("writable")

    def count_dropped(self, pipe: Pipe, count: int, reason: str) -> None:
        self.lost += count

    def pipe_missed(self, pipe: Pipe, count: int) -> None:
        raise AssertionError

    def pipe_flushed(self, pipe: Pipe) -> None:
        self.heard.append("flushed")

    def pipe_lost(self, pipe: Pipe, error: Exception | None, lost: int) -> None:
        self.heard.append("lost")
        self.lost += lost


class FakeLink:
    """Accepts `accepts` messages, which stay in flight until `finish`."""

    def __init__(self, accepts: int = 1_000_000) -> None:
        self.accepts = accepts
        self.batch: list[Message] = []
        self.done: list[Message] = []
        self.reading = True
        self.begun = 0
        self.received = 0

    @property
    def in_flight(self) -> int:
        return len(self.batch)

    def transmit(self, outbox: deque[Message]) -> None:
        while outbox and self.accepts:
            self.accepts -= 1
            self.done.append(outbox.popleft())
        if outbox and not self.batch:
            self.batch = [outbox.popleft() for _ in range(min(4, len(outbox)))]

    def send_subscription(self, topic: bytes, *, subscribe: bool) -> None:
        raise AssertionError

    def pause_reading(self) -> None:
        self.reading = False

    def resume_reading(self) -> None:
        self.reading = True

    def close(self) -> None:
        self.accepts = 0

    def reclaim_unsent(self) -> list[Message]:
        kept, self.batch = self.batch[self.begun :], []
        return kept


def ready_pipe(link: Link, limits: Limits = LIMITS) -> tuple[Pipe, FakeHost]:
    host = FakeHost()
    pipe = Pipe(host, "tcp://x:1", connecting=True, limits=limits, flusher=Flusher())
    pipe.link_ready(link, PROPERTIES)
    return pipe, host


async def test_messages_written_before_the_link_wait_for_it() -> None:
    host = FakeHost()
    pipe = Pipe(host, "tcp://x:1", connecting=True, limits=Limits(10, 10), flusher=Flusher())
    pipe.write(b"early")
    await asyncio.sleep(0)
    assert pipe.unsent == 1
    link = FakeLink()
    pipe.link_ready(link, PROPERTIES)
    assert link.done == [b"early"]
    assert pipe.unsent == 0


async def test_writes_in_one_loop_iteration_are_flushed_once() -> None:
    link = FakeLink()
    pipe, host = ready_pipe(link)
    host.heard.clear()
    for number in range(5):
        pipe.write(b"%d" % number)
    assert link.done == []
    await asyncio.sleep(0)
    assert link.done == [b"0", b"1", b"2", b"3", b"4"]
    assert host.heard == ["flushed"]


async def test_a_message_may_be_appended_only_while_a_flush_is_due_and_there_is_room() -> None:
    link = FakeLink()
    pipe, _ = ready_pipe(link)
    assert pipe.open_until == 0
    pipe.write(b"0")
    while len(pipe.outbox) < pipe.open_until:
        pipe.outbox.append(b"%d" % len(pipe.outbox))
    assert len(pipe.outbox) == 9  # The tenth message fills the pipe, so it must go through `write`.
    await asyncio.sleep(0)
    assert len(link.done) == 9
    assert pipe.open_until == 0


async def test_a_pipe_that_flushes_immediately_never_allows_appending() -> None:
    """REQ relies on this, because it must process every request."""
    pipe, _ = ready_pipe(FakeLink(accepts=0))
    pipe.flushes_immediately = True
    for _ in range(3):
        pipe.write(b"question")
        assert pipe.open_until == 0


async def test_a_full_pipe_is_writable_again_when_half_is_free() -> None:
    link = FakeLink(accepts=0)
    pipe, host = ready_pipe(link)
    written = 0
    while not pipe.full:
        pipe.write(b"%d" % written)
        written += 1
    assert written == 10  # Messages in flight count, too.
    link.batch.clear()
    link.accepts = 0
    pipe.flush()
    assert pipe.full
    link.batch.clear()
    link.accepts = 1
    pipe.flush()
    assert not pipe.full
    assert "writable" in host.heard


async def test_a_lost_link_requeues_unsent_messages_and_counts_the_rest() -> None:
    link = FakeLink(accepts=0)
    pipe, host = ready_pipe(link)
    for number in range(6):
        pipe.write(b"%d" % number)
    await asyncio.sleep(0)
    assert link.in_flight == 4
    link.begun = 1
    pipe.link_closed(link, None)
    assert host.lost == 1
    assert list(pipe.outbox) == [b"1", b"2", b"3", b"4", b"5"]
    assert pipe.room == 5


async def test_room_made_by_a_lost_link_wakes_waiters() -> None:
    link = FakeLink(accepts=0)
    pipe, host = ready_pipe(link, Limits(4, 4))
    for number in range(4):
        pipe.write(b"%d" % number)
    assert pipe.full
    link.begun = 4
    pipe.link_closed(link, None)
    assert not pipe.full
    assert host.heard[-2:] == ["writable", "lost"]


async def test_raising_the_high_water_mark_makes_room() -> None:
    link = FakeLink(accepts=0)
    pipe, _ = ready_pipe(link, Limits(4, 4))
    for number in range(4):
        pipe.write(b"%d" % number)
    assert pipe.full
    pipe.set_limits(Limits(100, 100))
    assert not pipe.full


async def test_the_host_is_notified_once_when_an_inbox_becomes_readable() -> None:
    link = FakeLink()
    pipe, host = ready_pipe(link)
    host.heard.clear()
    pipe.link_messages(link, [b"drop"])
    pipe.link_messages(link, [b"a"])
    pipe.link_messages(link, [b"b"])
    assert host.heard == ["readable"]
    assert pipe.link_capacity() == 8
    assert pipe.received == 3


async def test_reading_resumes_when_half_of_the_inbox_is_free() -> None:
    link = FakeLink()
    pipe, _ = ready_pipe(link)
    pipe.link_messages(link, [b"x"] * 10)
    link.pause_reading()
    pipe.inbox.popleft()
    pipe.inbox_consumed()
    assert not link.reading
    for _ in range(4):
        pipe.inbox.popleft()
    pipe.inbox_consumed()
    assert link.reading
