"""One transfer on the sender: calls every receiver, and serves the manifest, the orders and the blocks."""

import asyncio
import time
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AsyncExitStack
from functools import partial
from typing import Final, Literal
from uuid import UUID

from msgspec.structs import replace

from covey.errors import CallFailed, InvalidValue, NoRoute, ProviderGone, ServiceError, TransferError
from covey.mesh.internal import watch_delivery
from covey.mesh.node import Node
from covey.mesh.peer import Peer
from covey.mesh.services.server import Call
from covey.util.cycles import cancel_and_release
from covey.util.marks import built_in
from covey.util.timers import wait_event
from covey.util.unexpected import run_until_one_ends
from covey.util.values import Value

from . import wire
from .bandwidth import Bandwidth
from .calls import check_caller, open_stream, request_of
from .destinations import MAX_COUNT, Destinations, Machine
from .finder import Finder
from .manifest import BLOCK_SIZE
from .scheduler import Receiver, Scheduler
from .source import Source
from .trees import describe
from .wave import Wave
from .wire import Channels, Fetch, Offer, Order, Phase, Report, Verdict
from .worker import Worker

_TICK: Final = 0.05
_MAX_TICK: Final = 0.5
"""A longer tick means that the sender itself was stopped or busy, which must not count against the receivers."""
_MIN_DISCOVERY_TIME: Final = 5.0
"""Seconds for which an incomplete discovery delays the end, however short the wait."""
_RETRY_DELAY: Final = 0.5
_DELIVERY_INTERVAL: Final = 0.5
_MAX_FRUITLESS_CALLS: Final = 10
"""Calls in a row that a receiver may end by losing the sender, without having gained a block."""


class Progress(Value):
    """How far a transfer has come.

    Attributes:
        done, total: the bytes that have been hashed, or that the slowest machine has received.
        working: the machines that have no result yet.
        missing: the machines that are expected but have not been found.
    """

    phase: Literal["hashing", "waiting", "checking", "sending", "storing"]
    done: int = 0
    total: int = 0
    working: int = 0
    missing: int = 0


class Transfer:
    """Offers the source, as it is now, to its destinations until each has a result.

    Args:
        offer: lacks the size of the manifest.
        on_results: called whenever a machine may have got its result.
    """

    _scheduler: Scheduler
    _wave: Wave

    def __init__(
        self,
        node: Node,
        source: Source,
        offer: Offer,
        *,
        channels: Channels,
        finder: Finder,
        destinations: Destinations,
        bandwidth: Bandwidth,
        on_results: Callable[[], None],
    ) -> None:
        self._node = node
        self._source = source
        self._offer = offer
        self._channels = channels
        self._finder = finder
        self._destinations = destinations
        self._bandwidth = bandwidth
        self._on_results = on_results
        self._encoded_manifest = b""
        self._calls: dict[UUID, asyncio.Task[None]] = {}
        self._has_order: dict[UUID, asyncio.Event] = {}
        self._is_discovered = destinations.is_follow_up
        self._needs_plan = asyncio.Event()

    async def run(self) -> None:
        """Send. The errors are those of `Source.scan`."""
        async with AsyncExitStack() as stack:
            self._worker = Worker("covey sending")
            stack.callback(self._worker.close)
            for service, handler in (
                (self._channels.manifest, self._serve_manifest),
                (self._channels.orders, self._serve_orders),
                (self._channels.fetch, self._serve_blocks),
            ):
                await stack.enter_async_context(self._node.serve(service, handler, limit=MAX_COUNT, drain=0))
            stack.push_async_callback(self._end_calls)
            await run_until_one_ends(self._discover(), self._send())

    def progress(self) -> Progress:
        """Return the state of the transfer."""
        if not self._encoded_manifest:
            return Progress("hashing", self._source.hashed, self._source.size)
        working = [uuid for uuid, machine in self._destinations.machines.items() if machine.result is None]
        receivers = [self._scheduler.receivers.get(uuid) for uuid in working]
        reports = [one.report for one in receivers if one is not None and one.heard_at is not None]
        counts = {"working": len(working), "missing": len(self._destinations.missing())}
        phases = {report.phase for report in reports}
        if Phase.RECEIVING in phases:
            slowest = max(reports, key=lambda report: report.needed - report.received)
            return Progress("sending", slowest.received, slowest.needed, **counts)
        if Phase.CHECKING in phases:
            return Progress("checking", **counts)
        return Progress("storing" if Phase.STORING in phases else "waiting", **counts)

    async def _send(self) -> None:
        await self._worker.run(self._scan)
        self._scheduler = Scheduler(self._node.uuid, self._source.manifest)
        # The messages of a wave are whole batches, which would exceed a low limit.
        may_multicast = not self._bandwidth.part_size
        read = partial(_read_for_wave, self._source, self._worker, self._bandwidth)
        self._wave = Wave(self._node, self._channels.wave, self._scheduler, read, may_multicast=may_multicast)
        self._encoded_manifest = await self._worker.run(self._source.manifest.encode)
        self._offer = replace(
            self._offer, manifest_size=len(self._encoded_manifest), origins=self._source.origins
        )
        await run_until_one_ends(self._wave.run(), self._plan(), self._supervise())

    def _scan(self) -> None:
        self._source.scan(self._worker.tick)
        if self._offer.delete and self._source.manifest.is_empty:
            raise TransferError(
                "the source is empty, so --delete would remove everything; is its disk mounted?"
            )

    # -- machines

    async def _discover(self) -> None:
        """Note every receiver, from before hashing, so that one that dies meanwhile is missed."""

        async def find_unheard() -> None:
            if not self._is_discovered:
                await self._finder.add_unheard(self._destinations)
                self._is_discovered = True
            await asyncio.Event().wait()

        async def follow_peers() -> None:
            while True:
                self._finder.update(self._destinations)
                await asyncio.sleep(_TICK * 4)

        await run_until_one_ends(find_unheard(), follow_peers())

    async def _supervise(self) -> None:
        """Call each receiver that appears or returns, until all have a result."""
        destinations = self._destinations
        ticked_at = time.monotonic()
        while True:
            providers = self._finder.update(destinations)
            for uuid, call in list(self._calls.items()):
                machine = destinations.machines.get(uuid)
                if call.done():
                    del self._calls[uuid]
                    if not call.cancelled():
                        call.result()
                elif machine is None or (machine.result is not None and machine.result.outcome == "failed"):
                    cancel_and_release(call)
            for uuid, machine in destinations.machines.items():
                if machine.result is None and uuid in providers and uuid not in self._calls:
                    self._calls[uuid] = asyncio.create_task(
                        self._deliver(providers[uuid], machine), name="sending files"
                    )
            self._on_results()
            is_discovered = self._is_discovered or destinations.seconds > max(
                destinations.wait, _MIN_DISCOVERY_TIME
            )
            if destinations.is_finished and is_discovered:
                return
            await asyncio.sleep(_TICK)
            now = time.monotonic()
            destinations.advance(min(now - ticked_at, _MAX_TICK))
            ticked_at = now

    async def _end_calls(self) -> None:
        for call in self._calls.values():
            cancel_and_release(call)
        await asyncio.gather(*self._calls.values(), return_exceptions=True)

    async def _deliver(self, peer: Peer, machine: Machine) -> None:
        """Call a receiver, and again if it has lost the sender. Return if it has failed or has been lost itself."""
        fruitless = 0
        while machine.result is None:
            self._has_order[peer.uuid] = asyncio.Event()
            receiver = Receiver(peer.uuid, time.monotonic(), self._has_order[peer.uuid].set)
            self._scheduler.receivers[peer.uuid] = receiver
            try:
                await run_until_one_ends(
                    self._follow_reports(peer, machine, receiver),
                    self._watch_delivery(peer, machine, receiver),
                )
            except NoRoute, ProviderGone:
                machine.trouble = "it was lost, and has not come back"
                return
            except CallFailed as error:
                fruitless = 0 if receiver.report.received else fruitless + 1
                if error.code != wire.TRY_AGAIN or fruitless >= _MAX_FRUITLESS_CALLS:
                    machine.finish(Verdict("failed", error.reason), self._destinations.seconds)
            except (TransferError, InvalidValue) as error:
                machine.finish(Verdict("failed", str(error)), self._destinations.seconds)
            finally:
                del self._scheduler.receivers[peer.uuid]
                machine.received_earlier += receiver.report.received
            await asyncio.sleep(_RETRY_DELAY)

    async def _follow_reports(self, peer: Peer, machine: Machine, receiver: Receiver) -> None:
        async with open_stream(self._node, self._finder.service, peer, wire.encode(self._offer)) as reports:
            async for encoded in reports:
                report = wire.decode(encoded, Report)
                self._scheduler.handle_report(receiver, report, time.monotonic())
                machine.heard_at = self._destinations.seconds
                machine.idle = report.stalled if report.stalled > 0 else 0.0
                machine.trouble = _trouble_of(report)
                if report.hello is not None:
                    machine.inbox_id = report.hello.inbox_id
                    machine.own_addresses = report.hello.addresses
                    receiver.is_on_wifi = machine.address in report.hello.wifi
                    self._destinations.merge_restarts(peer.uuid)
                if report.verdict is not None:
                    machine.finish(report.verdict, self._destinations.seconds)
                self._wave.handle_report()
                if report.ended:
                    self._needs_plan.set()
        raise TransferError("it has ended the call without a result")

    async def _watch_delivery(self, peer: Peer, machine: Machine, receiver: Receiver) -> None:
        """Note when a machine gets data. Its reports do not show that, because they take the other direction."""
        while True:
            received = receiver.report.received
            has_progressed = watch_delivery(self._node, peer)
            await asyncio.sleep(_DELIVERY_INTERVAL)
            while receiver.report.received == received and not has_progressed():  # noqa: ASYNC110
                await asyncio.sleep(_DELIVERY_INTERVAL)
            machine.unreached = 0.0

    async def _plan(self) -> None:
        while True:
            self._needs_plan.clear()
            self._scheduler.plan(time.monotonic())
            await wait_event(self._needs_plan, _TICK)

    # -- services

    def _receiver_of(self, call: Call) -> Receiver:
        check_caller(call)
        receiver = self._scheduler.receivers.get(call.peer.uuid) if self._encoded_manifest else None
        if receiver is None:
            raise ServiceError("the caller is not part of this transfer")
        return receiver

    @built_in
    async def _serve_manifest(self, call: Call) -> AsyncIterator[bytes]:
        self._receiver_of(call)
        if self._offer.exclude and self._offer.delete and call.data != wire.KNOWS_EXCLUDE:
            raise ServiceError(
                "its version of covey would delete what --exclude names; upgrade it, or omit --delete"
            )
        async for part in self._bandwidth.paced(self._encoded_manifest, self._offer.part_size or BLOCK_SIZE):
            yield part

    @built_in
    async def _serve_orders(self, call: Call) -> AsyncIterator[bytes]:
        receiver = self._receiver_of(call)
        has_order = self._has_order[receiver.uuid]
        pinged_at = 0.0
        while True:
            has_order.clear()
            while receiver.orders:
                yield wire.encode(receiver.orders.popleft())
            if time.monotonic() >= pinged_at + wire.PING_INTERVAL:
                pinged_at = time.monotonic()
                yield wire.encode(Order())
            await wait_event(has_order, wire.PING_INTERVAL)

    @built_in
    async def _serve_blocks(self, call: Call) -> AsyncIterator[bytes]:
        self._receiver_of(call)
        fetch = request_of(call, Fetch)
        for numbers in fetch.batches:
            try:
                batch, _ = self._source.manifest.batch(numbers)
                data = await self._worker.run(self._source.read, batch)
            except TransferError as error:
                raise ServiceError(error) from None
            except OSError as error:
                raise ServiceError(f"the sender cannot read {describe(error)}") from None
            async for part in self._bandwidth.paced(data, self._offer.part_size):
                yield part


async def _read_for_wave(source: Source, worker: Worker, link: Bandwidth, numbers: Sequence[int]) -> bytes:
    data = await worker.run(source.read, numbers)
    await link.take(len(data))
    return data


def _trouble_of(report: Report) -> str:
    """Return why a machine fails if nothing changes after this report."""
    if report.stalled < 1:
        return "it has stopped answering"
    return "another transfer of that name hangs there" if report.phase == Phase.WAITING else "its disk hangs"
