"""Publishes each block once, to the machines that get multicast and keep up. All others fetch their blocks."""

import asyncio
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import suppress
from typing import Final
from uuid import UUID

from covey.errors import PermissionDenied
from covey.mesh.internal import (
    create_exact_only,
    make_multicast_only,
    multicast_receivers,
    multicast_threshold,
)
from covey.mesh.node import Node
from covey.util.logs import get_logger
from covey.util.timers import wait_event

from .block_sets import in_one_and_in_several, joined, numbers_in, set_of
from .scheduler import MAX_SILENCE, Receiver, Scheduler
from .wire import Order, Phase

_log = get_logger(__name__)
_MIN_MEMBERS: Final = 2
_MIN_SIZE: Final = 256 << 10
"""Bytes that a machine must lack to join a wave. Fewer are fetched sooner than multicast starts."""
_GATHERING_TIME: Final = 3.0
"""Seconds for which the first machines that are ready wait for others that are still checking what they have."""
_PROBE: Final = bytes(24_000)
"""A message that makes the topic busy enough for multicast, but is cheap to copy where there is none."""
_SUBSCRIBING_TIME: Final = 1.0
_PROBE_TIME: Final = 2.0
_QUIET_PROBE_TIME: Final = 0.25
"""Seconds for which nothing is fetched during the first probe. Multicast starts much sooner where it works."""
_REACHING_TIME: Final = 0.5
"""Seconds for which the members that multicast has reached wait for the others."""
_MAX_LAG: Final = 1.0
"""Seconds by which a member may be behind the middle one."""
_WINDOW_TIME: Final = 0.6
_MIN_WINDOW: Final = 2
_MAX_WINDOW: Final = 64
"""The wave is ahead of its middle member by the messages of that many seconds, within these limits. The sender
keeps those messages in memory."""
_STALL_TIME: Final = 10.0
_FIRST_RETRY: Final = 15.0
"""Seconds between the first two waves. One that fails wastes time, and fetching is nearly as fast."""
_POLL_INTERVAL: Final = 0.02
_IDLE_INTERVAL: Final = 0.1


class Wave:
    """Runs waves for as long as enough machines lack blocks, with growing pauses between them.

    Args:
        read: returns the data of a batch.
        may_multicast: if False, there is never a wave.
    """

    def __init__(
        self,
        node: Node,
        topic: str,
        scheduler: Scheduler,
        read: Callable[[Sequence[int]], Awaitable[bytes]],
        *,
        may_multicast: bool = True,
    ) -> None:
        self._node = node
        self._topic = topic
        self._scheduler = scheduler
        self._read = read
        self._invited: list[Receiver] = []
        self._sent_at = [0.0]
        """When the message at each position was published."""
        self._has_report = asyncio.Event()
        self._threshold = multicast_threshold(node) if may_multicast else None
        scheduler.is_sender_free = self._threshold is None

    def handle_report(self) -> None:
        """Note that a receiver has reported."""
        self._has_report.set()

    async def run(self) -> None:
        """Run until cancelled."""
        pause = _FIRST_RETRY
        if self._threshold is not None:
            await self._gather(self._threshold)
        while True:
            candidates = self._candidates()
            is_worthwhile = self._threshold is not None and len(candidates) >= self._threshold
            try:
                if is_worthwhile:
                    # Fetching reports a source that cannot be read, and needs no permission to publish.
                    with suppress(OSError, PermissionDenied):
                        await self._probe(candidates)
                        await self._publish()
            finally:
                self._keep_only([])
                self._scheduler.is_sender_free = True
            await asyncio.sleep(pause if is_worthwhile else _IDLE_INTERVAL)
            if is_worthwhile:
                pause *= 2

    def _candidates(self) -> list[Receiver]:
        now = time.monotonic()
        return [
            one
            for one in self._scheduler.receivers.values()
            if self._scheduler.lacks_blocks(one)
            and one.is_responsive(now)
            and one.report.needed - one.report.received >= _MIN_SIZE
        ]

    async def _gather(self, threshold: int) -> None:
        """Wait for the first machine that is ready, and then briefly for those that are about to be."""
        receivers = self._scheduler.receivers
        while not any(map(self._scheduler.lacks_blocks, receivers.values())):
            await self._wait_for_report()
        deadline = time.monotonic() + _GATHERING_TIME
        while (now := time.monotonic()) < deadline:
            checking = [
                one
                for one in receivers.values()
                if one.report.phase == Phase.CHECKING
                and (one.is_responsive(now) or now - one.called_at < MAX_SILENCE)
            ]
            if not checking or len(checking) + len(self._candidates()) < threshold:
                return
            await self._wait_for_report()

    async def _probe(self, candidates: list[Receiver]) -> None:
        """Let the candidates subscribe, and keep those that multicast reaches."""
        self._invited = candidates
        for receiver in candidates:
            receiver.order(Order(listen=True))
        wanted = {one.uuid for one in candidates}
        # A broker or a recorder that subscribes to all topics would otherwise cost another copy.
        create_exact_only(self._node, self._topic)
        make_multicast_only(self._node, self._topic)
        for _poll in _polls(_SUBSCRIBING_TIME):
            subscribers, _ = multicast_receivers(self._node, self._topic)
            if wanted <= subscribers:
                break
            await asyncio.sleep(_POLL_INTERVAL)
        await self._node.publish(self._topic, _PROBE)
        waited_for_rest = 0.0
        reached: set[UUID] = set()
        for seconds in _polls(_PROBE_TIME):
            await asyncio.sleep(_POLL_INTERVAL)
            _, reached = multicast_receivers(self._node, self._topic)
            if len(wanted & reached) >= _MIN_MEMBERS:
                waited_for_rest += _POLL_INTERVAL
            elif seconds > _QUIET_PROBE_TIME:
                self._scheduler.is_sender_free = True
            if wanted <= reached or waited_for_rest > _REACHING_TIME:
                break
        _log.info("multicast reaches %d of %d machines", len(wanted & reached), len(wanted))
        members = [one for one in candidates if one.uuid in reached]
        # A wave takes the sender's link, and a few members could not supply all other machines as fast.
        self._keep_only(members if 2 * len(members) >= len(candidates) else [])

    async def _publish(self) -> None:
        """Publish what at least two members lack, at the pace of the faster half."""
        manifest = self._scheduler.manifest
        sent_at = self._sent_at
        first = len(sent_at) - 1
        sent_at[first] = time.monotonic()
        lacks = []
        for member in self._invited:
            member.is_in_wave = True
            lacks.append(joined(member.missing))
        self._scheduler.is_sender_free = False
        _, unsent = in_one_and_in_several(lacks)
        last_wait_ends = 0.0
        while True:
            middle = self._drop_stragglers(first)
            if len(self._invited) < _MIN_MEMBERS:
                return
            now = time.monotonic()
            ahead = len(sent_at) - 1 - middle
            if ahead and now - sent_at[middle + 1] > _STALL_TIME:
                return
            if unsent or ahead:
                last_wait_ends = now + _MAX_LAG
            elif now > last_wait_ends or all(one.report.position >= middle for one in self._invited):
                return
            recent = sum(
                now - then < _WINDOW_TIME for then in sent_at[max(first, middle - _MAX_WINDOW) : middle]
            )
            if not unsent or ahead >= min(_MAX_WINDOW, _MIN_WINDOW + recent):
                await self._wait_for_report()
                continue
            batch, _ = manifest.batch(numbers_in(unsent))
            unsent &= ~set_of(batch)
            data = await self._read(batch)
            properties = {"blocks": " ".join(map(str, batch)), "position": str(len(sent_at))}
            await self._node.publish(self._topic, data, properties=properties)
            sent_at.append(time.monotonic())

    def _drop_stragglers(self, first: int) -> int:
        """Remove the members that have finished, lag, or lack multicast. Return the position of the middle one."""
        sent_at = self._sent_at
        _, by_multicast = multicast_receivers(self._node, self._topic)
        present = self._scheduler.receivers
        positions = {
            one: max(first, min(one.report.position, len(sent_at) - 1))
            for one in self._invited
            if one.uuid in by_multicast and present.get(one.uuid) is one and self._scheduler.lacks_blocks(one)
        }
        middle = sorted(positions.values())[len(positions) // 2] if positions else first
        self._keep_only([one for one, position in positions.items() if not self._lags(position, middle)])
        return middle

    def _lags(self, position: int, middle: int) -> bool:
        return middle - position > 2 and self._sent_at[middle] - self._sent_at[position + 1] > _MAX_LAG

    def _keep_only(self, members: list[Receiver]) -> None:
        for receiver in set(self._invited).difference(members):
            if receiver.is_in_wave and self._scheduler.lacks_blocks(receiver):
                _log.info(
                    "a machine leaves the wave at message %d of %d",
                    receiver.report.position,
                    len(self._sent_at) - 1,
                )
            receiver.is_in_wave = False
            receiver.order(Order(listen=False))
        self._invited = members

    async def _wait_for_report(self) -> None:
        self._has_report.clear()
        await wait_event(self._has_report, _IDLE_INTERVAL)


def _polls(seconds: float) -> Iterator[float]:
    """Yield the time waited before each poll. Counting polls instead of reading a clock allows for a busy sender."""
    for number in range(round(seconds / _POLL_INTERVAL)):
        yield number * _POLL_INTERVAL
