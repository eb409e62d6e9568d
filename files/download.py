"""One transfer on a receiver: follows the sender's orders, and reports its progress."""

import asyncio
import errno
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import suppress
from typing import Any, Final

from msgspec.structs import replace

from covey.errors import (
    CallFailed,
    CallRefused,
    InvalidValue,
    NoRoute,
    PermissionDenied,
    ServiceError,
    TransferError,
)
from covey.mesh.node import Node
from covey.mesh.peer import Liveness, Peer
from covey.util.cycles import cancel_and_release
from covey.util.timers import wait_event
from covey.util.unexpected import run_until_one_ends

from . import wire
from .block_sets import set_of
from .calls import open_stream
from .manifest import BLOCK_SIZE, Manifest, check_encoded_size, check_name
from .staging import DamagedBlock
from .store import Store
from .trees import describe
from .wire import Channels, Fetch, Hello, Job, Offer, Order, Phase, Report, Verdict
from .worker import Worker

_SENDER_TIMEOUT: Final = 15.0
"""Seconds of silence after which a receiver releases the name for other senders. A sender that returns calls again."""
_LOCK_INTERVAL: Final = 0.1
_MAX_UNWRITTEN: Final = 96
"""Messages of the wave that may wait for the disk. A machine with more leaves the wave."""
_MAX_JOBS: Final = 16
_REPORT_DELAY: Final = 0.05
"""Seconds for which progress in the wave is collected in one report."""


class SenderLost(Exception):
    """The sender has stopped answering, or cannot be reached."""


class Download:
    """Receives one offer.

    Attributes:
        verdict: the result, once `run` has returned.
        committed: the result of the update, which may also end after `close`.
    """

    def __init__(
        self, node: Node, sender: Peer, inbox: str, folder: bytes, offer: Offer, hello: Hello
    ) -> None:
        self.verdict: Verdict | None = None
        self.committed: Verdict | None = None
        self._node = node
        self._sender = sender
        self._inbox = inbox
        self._folder = folder
        self._offer = offer
        self._channels = Channels.of(inbox, offer.transfer)
        self._writer = Worker("covey writing")
        self._reader = Worker("covey reading")
        self._store: Store | None = None
        self._have = 0
        self._phase = Phase.CHECKING
        self._needed = 0
        self._received = 0
        self._position = 0
        self._lock_stalled = 0.0
        self._silent_checks = 0
        self._news: dict[str, Any] = {"hello": hello}
        """The fields of the next report that are sent only once."""
        self._is_report_due = asyncio.Event()
        self._report_timer: asyncio.TimerHandle | None = None
        self._listening: asyncio.Task[None] | None = None
        self._jobs: dict[int, asyncio.Task[None]] = {}
        self._unwritten: asyncio.Queue[tuple[int, list[int], bytes]] = asyncio.Queue()
        self._ended: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        """Done when all blocks are there, or with the error of a job."""

    async def run(self) -> None:
        """Store the offer, and set `verdict`. Raises SenderLost if the sender should call again."""
        try:
            verdict = await self._store_offer()
        except (TransferError, InvalidValue, PermissionDenied, ServiceError, CallRefused) as error:
            verdict = Verdict("failed", error.reason if isinstance(error, ServiceError) else str(error))
        except (NoRoute, CallFailed) as error:
            raise SenderLost(str(error)) from error
        except OSError as error:
            verdict = Verdict("failed", describe(error))
            if error.errno in (errno.ENOSPC, errno.EDQUOT) and self._store is not None:
                with suppress(OSError):
                    await self._writer.run(self._store.discard)
        self.verdict = replace(verdict, received=self._received)
        self._tell(verdict=self.verdict)

    def close(self) -> asyncio.Future[None]:
        """Stop. The future is done when the disk is left alone, and the name is free for another transfer."""
        self._reader.close()
        return self._writer.close(self._unlock)

    def _unlock(self) -> None:
        if self._store is not None:
            self._store.state.unlock()

    async def _store_offer(self) -> Verdict:
        check_name(self._offer.name)
        manifest = await self._fetch_manifest()
        store = await self._writer.run(Store, self._folder, self._offer, manifest, self._writer)
        if self._offer.dry_run:
            return await self._writer.run(store.preview)
        self._store = store
        await self._wait_for_lock(store)
        self._have = await self._writer.run(store.prepare)
        self._needed = store.staging.needed
        self._phase = Phase.RECEIVING
        self._tell(have=self._have.to_bytes(manifest.block_count // 8 + 1, "little"))
        if self._have != manifest.all_blocks:
            await self._receive(store)
        self._phase = Phase.STORING
        self._tell()
        return await self._writer.run(self._commit, store)

    def _commit(self, store: Store) -> Verdict:
        self.committed = replace(store.commit(), received=self._received)
        return self.committed

    async def _fetch_manifest(self) -> Manifest:
        check_encoded_size(self._offer.manifest_size)
        encoded = bytearray()
        # A part may take long on a slow link. No lock is taken yet, and the sender ends the call if it gives up.
        async with open_stream(
            self._node, self._channels.manifest, self._sender, wire.KNOWS_EXCLUDE
        ) as parts:
            async for part in parts:
                encoded += part
                if len(encoded) > self._offer.manifest_size:
                    raise TransferError("the manifest is longer than announced")
        return await self._writer.run(Manifest.decode, encoded)

    async def _wait_for_lock(self, store: Store) -> None:
        """Wait for another transfer of the same name. If that one hangs, this one counts as stalled too."""
        used_at = None
        seen_at = 0.0
        while not await self._writer.run(store.state.try_lock):
            self._phase = Phase.WAITING
            latest = await self._writer.run(store.state.used_at)
            if latest != used_at:
                used_at = latest
                seen_at = time.monotonic()
            self._lock_stalled = time.monotonic() - seen_at
            await asyncio.sleep(_LOCK_INTERVAL)
        self._lock_stalled = 0.0
        self._phase = Phase.CHECKING

    # -- blocks

    async def _receive(self, store: Store) -> None:
        async def wait_for_end() -> None:
            await self._ended

        try:
            await run_until_one_ends(
                self._follow_orders(store), self._watch_sender(), self._write_wave(store), wait_for_end()
            )
        finally:
            tasks = [*self._jobs.values(), *filter(None, [self._listening])]
            for task in tasks:
                cancel_and_release(task)
            await asyncio.gather(*tasks, return_exceptions=True)

    async def _follow_orders(self, store: Store) -> None:
        async with open_stream(self._node, self._channels.orders, self._sender) as orders:
            async for encoded in orders:
                self._silent_checks = 0
                order = wire.decode(encoded, Order)
                if order.cancel in self._jobs:
                    cancel_and_release(self._jobs[order.cancel])
                if order.start is not None:
                    self._start_job(store, order.start)
                if order.listen is not None:
                    self._set_listening(is_wanted=order.listen)
                if order == Order():
                    # The result is not awaited, because waiting for the disk would delay the orders.
                    self._writer.run(store.state.touch).cancel()
        raise SenderLost("its orders have ended")

    async def _watch_sender(self) -> None:
        """Raise SenderLost if the sender is stopped. Silence alone may mean that its orders wait on a slow link."""
        while True:
            await asyncio.sleep(wire.PING_INTERVAL)
            self._silent_checks += 1
            if self._silent_checks * wire.PING_INTERVAL < _SENDER_TIMEOUT:
                continue
            if not any(
                peer == self._sender and peer.liveness == Liveness.ALIVE for peer in self._node.peers()
            ):
                raise SenderLost("it has stopped answering")

    def _start_job(self, store: Store, job: Job) -> None:
        if len(self._jobs) >= _MAX_JOBS or job.number in self._jobs:
            raise TransferError("the sender has ordered too many jobs")

        def end(task: asyncio.Task[None]) -> None:
            del self._jobs[job.number]
            self._news.setdefault("ended", []).append(job.number)
            self._tell()
            error = None if task.cancelled() else task.exception()
            if error is not None and not self._ended.done():
                self._ended.set_exception(error)

        self._jobs[job.number] = asyncio.create_task(self._fetch(store, job), name="fetching blocks")
        self._jobs[job.number].add_done_callback(end)

    async def _fetch(self, store: Store, job: Job) -> None:
        """Run a job. Only the sender's failures matter, because it finds another source for what a receiver lacks."""
        is_from_sender = job.source == self._sender.uuid
        service = self._channels.fetch if is_from_sender else wire.relay_service(self._inbox)
        part_size = self._offer.part_size if is_from_sender else 0
        request = wire.encode(Fetch(self._offer.transfer, job.batches, takes_parts=bool(part_size)))
        batches = iter(job.batches)
        try:
            async with open_stream(self._node, service, job.source, request) as answers:
                async for data in _joined(answers, part_size) if part_size else answers:
                    await self._write(store, next(batches, []), data)
        except NoRoute, CallFailed, InvalidValue, DamagedBlock:
            if is_from_sender:
                raise

    def _set_listening(self, *, is_wanted: bool) -> None:
        if self._listening is not None:
            cancel_and_release(self._listening)
        self._listening = asyncio.create_task(self._listen(), name="the wave") if is_wanted else None

    async def _listen(self) -> None:
        # A machine that may not subscribe, or that gets an invalid message, fetches its blocks instead.
        with suppress(PermissionDenied, KeyError, ValueError):
            async with self._node.subscribe(self._channels.wave, exact=True, lookback=False) as wave:
                self._tell()
                async for message in wave:
                    if message.sender != self._sender or not message.properties:
                        continue  # A message without properties only probes for multicast.
                    numbers = [int(number) for number in message.properties["blocks"].split()]
                    self._unwritten.put_nowait((int(message.properties["position"]), numbers, message.data))
                    if self._unwritten.qsize() > _MAX_UNWRITTEN:
                        break

    async def _write_wave(self, store: Store) -> None:
        while True:
            position, numbers, data = await self._unwritten.get()
            await self._write(store, numbers, data)
            self._position = position
            if self._report_timer is None:
                self._report_timer = asyncio.get_running_loop().call_later(_REPORT_DELAY, self._tell)

    async def _write(self, store: Store, numbers: list[int], data: bytes) -> None:
        await self._writer.run(store.staging.write, numbers, data)
        blocks = set_of(numbers)
        if blocks & self._have:
            numbers = [number for number in numbers if not self._have >> number & 1]
            self._received += sum(store.manifest.block(number).size for number in numbers)
        else:
            self._received += len(data)
        self._have |= blocks
        self._news.setdefault("gained", []).extend(numbers)
        if self._have == store.manifest.all_blocks and not self._ended.done():
            self._ended.set_result(None)

    async def read(self, numbers: Sequence[int]) -> bytes:
        """Return a batch for another receiver. Raises TransferError if this machine does not have it."""
        store = self._store
        if store is not None:
            batch, _ = store.manifest.batch(numbers)
            if not set_of(batch) & ~self._have:
                return await self._reader.run(store.read, batch)
        raise TransferError("this machine does not have these blocks")

    # -- reports

    def _tell(self, **news: Any) -> None:
        self._news |= news
        self._is_report_due.set()

    def take_report(self) -> Report:
        """Return the next report."""
        if self._report_timer is not None:
            self._report_timer.cancel()
            self._report_timer = None
        self._is_report_due.clear()
        news = self._news
        self._news = {}
        return Report(
            self._phase,
            needed=self._needed,
            received=self._received,
            position=self._position,
            is_listening=self._listening is not None and not self._listening.done(),
            stalled=max(self._writer.stalled, self._reader.stalled, self._lock_stalled),
            **news,
        )

    async def wait_for_news(self) -> None:
        """Wait until the next report is due."""
        await wait_event(self._is_report_due, wire.REPORT_INTERVAL)


async def _joined(parts: AsyncIterator[bytes], part_size: int) -> AsyncIterator[bytes]:
    """Yield the batches of an answer that comes in parts."""
    batch = bytearray()
    async for part in parts:
        batch += part
        if len(batch) > BLOCK_SIZE:
            raise TransferError("the sender has sent too large a batch")
        if len(part) < part_size:
            yield bytes(batch)
            batch.clear()
