"""Lets a short-lived publisher make sure that its kept value or deletion outlasts it.

The publisher asks its peers whether they hold the message, and each answers once that is so, or at once if it has no
keeper or broker for it. The question carries no value and grants nothing: the message itself travels like any other,
so the permission to publish is all that the publisher needs.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Sequence
from contextlib import suppress
from struct import Struct
from typing import Protocol
from uuid import UUID

from covey import timers
from covey.errors import ResourceError
from covey.unexpected import contained

from .host import TopicHost
from .wire import MAX_TIME, Kind

_QUESTION = Struct("!BQ")
"""The kind and the message's timestamp. The topic follows."""
_ANSWER = Struct("!BQ?")
_MAX_QUESTIONS = 100
_MAX_WAIT = 30.0
"""The number of questions that may wait for their messages, and for how many seconds. Each takes a task, and any peer
can ask about a message that never comes."""
_STRAGGLER_TIME = 2.0
"""Seconds for which further answers are awaited after a confirmation. A holder may be stopped or cut off."""


class Holder(Protocol):
    """A keeper or an MQTT broker."""

    async def confirm(self, topic: str, publisher: UUID, published: int) -> bool:
        """Return True once it holds a publisher's message with this timestamp, or False if it will not.

        Raises:
            ResourceError: it has tried to store the message, and failed.
        """
        ...


class Confirmations:
    """Asks and answers for one node.

    Attributes:
        holders: those that answer besides the node's keepers.
    """

    def __init__(self, tasks: asyncio.TaskGroup, host: TopicHost, keepers: Sequence[Holder]) -> None:
        self.holders: list[Holder] = []
        self._tasks = tasks
        self._host = host
        self._keepers = keepers
        self._answering: set[asyncio.Task[None]] = set()
        self._is_closed = False
        self._answers: dict[tuple[UUID, int], asyncio.Future[bool]] = {}
        """The answers that are awaited, by peer and timestamp."""

    async def ask(self, topic: str, published: int, peers: Collection[UUID], timeout: float) -> list[UUID]:
        """Return the peers that confirm a message of this node within `timeout` seconds."""
        loop = asyncio.get_running_loop()
        answers: dict[UUID, asyncio.Future[bool]] = {uuid: loop.create_future() for uuid in peers}
        try:
            for uuid, answer in answers.items():
                self._answers[uuid, published] = answer
                self._host.whisper(
                    uuid, _QUESTION.pack(Kind.CONFIRM, published) + topic.encode(), may_connect=True
                )
            deadline = loop.time() + timeout
            pending = set(answers.values())
            while pending and (remaining := deadline - loop.time()) > 0:
                done, pending = await asyncio.wait(
                    pending, timeout=remaining, return_when=asyncio.FIRST_COMPLETED
                )
                if any(answer.result() for answer in done):
                    deadline = min(
                        deadline, loop.time() + _STRAGGLER_TIME + max(map(self._host.reply_time, peers))
                    )
        finally:
            for uuid in answers:
                self._answers.pop((uuid, published), None)
        return [uuid for uuid, answer in answers.items() if answer.done() and answer.result()]

    def handle(self, sender: UUID, frame: bytes) -> bool:
        """Handle a whispered frame, and return whether it was a question or an answer."""
        if len(frame) >= _QUESTION.size and frame[0] == Kind.CONFIRM:
            self._handle_question(sender, frame)
            return True
        if len(frame) == _ANSWER.size and frame[0] == Kind.CONFIRMED:
            _, published, is_held = _ANSWER.unpack(frame)
            if (answer := self._answers.pop((sender, published), None)) is not None:
                answer.set_result(is_held)
            return True
        return False

    def _handle_question(self, sender: UUID, frame: bytes) -> None:
        _, published = _QUESTION.unpack_from(frame)
        if self._is_closed or len(self._answering) >= _MAX_QUESTIONS or published > MAX_TIME:
            self._send_answer(sender, published, is_held=False)
            return
        topic = frame[_QUESTION.size :].decode(errors="replace")
        task = self._tasks.create_task(self._answer(sender, topic, published), name="confirmation")
        self._answering.add(task)
        task.add_done_callback(self._answering.discard)

    async def _answer(self, sender: UUID, topic: str, published: int) -> None:
        is_held = False
        with contained("a request for a confirmation"), suppress(TimeoutError, ResourceError):
            async with timers.timeout(_MAX_WAIT):
                for holder in [*self._keepers, *self.holders]:
                    is_held |= await holder.confirm(topic, sender, published)
        self._send_answer(sender, published, is_held=is_held)

    def _send_answer(self, receiver: UUID, published: int, *, is_held: bool) -> None:
        self._host.whisper(receiver, _ANSWER.pack(Kind.CONFIRMED, published, is_held), may_connect=True)

    def close(self) -> None:
        """Stop answering."""
        self._is_closed = True
        for task in self._answering:
            task.cancel()
