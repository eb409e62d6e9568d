"""`send_files`: calls every receiver, and serves the manifest, the orders and the blocks."""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import AsyncIterator, Iterable, Sequence
from contextlib import AsyncExitStack
from typing import TYPE_CHECKING, Final, Literal
from uuid import UUID, uuid4

from msgspec.structs import replace

from covey.errors import (
    CallFailed,
    InvalidValue,
    NoRoute,
    OptionError,
    ProviderGone,
    ServiceError,
    TransferError,
)
from covey.mesh.headers import HEADER_HOST
from covey.mesh.internal import check_may_call, recipients_of, unheard_providers
from covey.mesh.services.tags import checked_tags
from covey.util.durations import check_duration
from covey.util.marks import asynchronous, built_in
from covey.util.timers import wait_event
from covey.util.unexpected import run_until_one_ends
from covey.util.values import Value

from . import wire
from .calls import check_caller, machine_name, open_stream, request_of, without_command
from .manifest import BLOCK_SIZE, check_name
from .roster import Machine, Roster, SendResult
from .scheduler import Receiver, Scheduler
from .source import Source
from .trees import describe
from .wave import Wave
from .wire import DEFAULT_INBOX, DEFAULT_WAIT, Channels, Fetch, Offer, Order, Phase, Report, Verdict
from .worker import Worker

if TYPE_CHECKING:
    from covey.mesh.node import Node
    from covey.mesh.peer import Peer
    from covey.mesh.services.server import Call

MAX_COUNT: Final = 10_000
_TICK: Final = 0.05
_MAX_TICK: Final = 0.5
"""A longer tick means that the sender itself was stopped or busy, which must not count against the receivers."""
_MIN_DISCOVERY_TIME: Final = 5.0
"""Seconds for which an incomplete discovery delays the end, however short the wait."""
_RETRY_DELAY: Final = 0.5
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


@asynchronous
async def send_files(
    node: Node,
    path: str | os.PathLike[str],
    *,
    to: str | Iterable[str] = (),
    tags: str | Iterable[str] = (),
    count: int = 1,
    wait: float = DEFAULT_WAIT,
    name: str | None = None,
    inbox: str = DEFAULT_INBOX,
    delete: bool = False,
    force: bool = False,
    dry_run: bool = False,
    follow_links: bool = False,
) -> list[SendResult]:
    """Put a file or a folder on every machine that has the inbox open, and return a result for each.

    A machine that fails raises nothing, so check each `outcome`. An expected machine that is missing has a failed
    result too, so the list is never empty.

    Args:
        node: a running node.
        path: the file or folder.
        to: send only to the machines of these names, and expect each of them.
        tags: send only to the machines that have all of these tags.
        count: expect at least this many machines.
        wait: seconds to wait for a machine that is missing, lost or stopped, or whose disk hangs.
        name: the name in the inbox; defaults to the last part of `path`.
        inbox: the name that the receivers have given their inbox.
        delete: remove the files that the source lacks.
        force: replace files that covey did not write, or that were changed on the receiver.
        dry_run: change nothing, and list in each result what would change.
        follow_links: send what symbolic links point to, instead of the links.

    Cancel: each machine has its old version or the new one, and the next call continues.

    Raises:
        TransferError: the source cannot be sent, or has changed while it was hashed.
        ResourceError: the source cannot be read.
        PermissionDenied: the node's certificate does not permit sending to the inbox.
        OptionError: an argument is invalid.
    """
    sending = Sending(
        node,
        path,
        to=to,
        tags=tags,
        count=count,
        wait=wait,
        name=name,
        inbox=inbox,
        delete=delete,
        force=force,
        dry_run=dry_run,
        follow_links=follow_links,
    )
    return await sending.run()


class Sending:
    """One transfer on the sender. The arguments and errors are those of `send_files`."""

    _scheduler: Scheduler
    _wave: Wave

    def __init__(
        self,
        node: Node,
        path: str | os.PathLike[str],
        *,
        to: str | Iterable[str],
        tags: str | Iterable[str],
        count: int,
        wait: float,
        name: str | None,
        inbox: str,
        delete: bool,
        force: bool,
        dry_run: bool,
        follow_links: bool,
    ) -> None:
        check_duration("wait", wait, at_least=0, is_required=True)
        if not 1 <= count <= MAX_COUNT:
            raise OptionError("count", f"must be between 1 and {MAX_COUNT}; got {count!r:.40}")
        if not os.fspath(path):
            raise OptionError("path", "is empty")
        self._node = node
        self._path = path
        self._name = name
        self._service = wire.inbox_service(wire.checked_inbox(inbox))
        self._tags = checked_tags(tags)
        self._source = Source(path, follow_links=follow_links)
        self._roster = Roster({to} if isinstance(to, str) else set(to), count, wait)
        self._offer = Offer(uuid4().hex, b"", 0, delete, force, dry_run)
        self._channels = Channels.of(inbox, self._offer.transfer)
        self._encoded_manifest = b""
        self._calls: dict[UUID, asyncio.Task[None]] = {}
        self._has_order: dict[UUID, asyncio.Event] = {}
        self._is_discovered = False
        self._needs_plan = asyncio.Event()

    async def run(self) -> list[SendResult]:
        """Send, and return the results."""
        check_may_call(self._node, self._service)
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
        return self._roster.results()

    def progress(self) -> Progress:
        """Return the state of the transfer."""
        if not self._encoded_manifest:
            return Progress("hashing", self._source.hashed, self._source.size)
        working = [uuid for uuid, machine in self._roster.machines.items() if machine.result is None]
        receivers = [self._scheduler.receivers.get(uuid) for uuid in working]
        reports = [one.report for one in receivers if one is not None and one.heard_at is not None]
        counts = {"working": len(working), "missing": len(self._roster.missing())}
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
        self._wave = Wave(self._node, self._channels.wave, self._scheduler, self._read)
        self._encoded_manifest = await self._worker.run(self._source.manifest.encode)
        self._offer = replace(self._offer, manifest_size=len(self._encoded_manifest))
        await run_until_one_ends(self._wave.run(), self._plan(), self._supervise())

    def _scan(self) -> None:
        name = os.path.basename(os.path.abspath(self._path)) if self._name is None else self._name
        self._offer = replace(self._offer, name=os.fsencode(name))
        check_name(self._offer.name)
        self._source.scan(self._worker.tick)
        if self._offer.delete and self._source.manifest.is_empty:
            raise TransferError(
                "the source is empty, so --delete would remove everything; is its disk mounted?"
            )

    # -- machines

    async def _discover(self) -> None:
        """Note every receiver, from before hashing, so that one that dies meanwhile is missed."""

        async def find_unheard() -> None:
            unheard = await unheard_providers(self._node, self._service, self._tags)
            self._find_machines()
            for uuid, name in unheard.items():
                self._roster.add_unheard(uuid, Machine(without_command(name), "", [name]))
            self._is_discovered = True
            await asyncio.Event().wait()

        async def follow_peers() -> None:
            while True:
                self._find_machines()
                await asyncio.sleep(_TICK * 4)

        await run_until_one_ends(find_unheard(), follow_peers())

    def _find_machines(self) -> dict[UUID, Peer]:
        """Update the roster, and return the peers that have the inbox."""
        providers = {}
        for peer in recipients_of(self._node, self._service, self._tags):
            if self._service in peer.services:
                providers[peer.uuid] = peer
            elif HEADER_HOST not in peer.headers:
                continue  # Only an agent stands for its machine, so another program with the tags is not expected.
            if self._roster.is_new(peer.uuid, aliases := self._aliases_of(peer)):
                address = peer.endpoint.partition("://")[2].rpartition(":")[0].strip("[]")
                machine = Machine(machine_name(self._node, peer), address, aliases)
                if peer.uuid not in providers:
                    machine.stands_in = True
                    machine.trouble = "it does not have that inbox"
                self._roster.add(peer.uuid, machine)
        has_changed = False
        for uuid, machine in self._roster.machines.items():
            has_changed |= machine.is_gone == (uuid in providers)
            machine.is_gone = uuid not in providers
        if has_changed:
            self._roster.merge_restarts()
        return providers

    def _aliases_of(self, peer: Peer) -> set[str]:
        name = machine_name(self._node, peer)
        if self._node.certificate_of(peer) is not None:
            return {name}  # A member could choose any other name.
        is_host_name = name != peer.name
        host = name.partition(".")[0] if is_host_name else peer.headers.get(HEADER_HOST, name)
        return {name, peer.name, host}

    async def _supervise(self) -> None:
        """Call each receiver that appears or returns, until all have a result."""
        roster = self._roster
        ticked_at = time.monotonic()
        while True:
            providers = self._find_machines()
            for uuid, call in list(self._calls.items()):
                machine = roster.machines.get(uuid)
                if call.done():
                    del self._calls[uuid]
                    if not call.cancelled():
                        call.result()
                elif machine is None or (machine.result is not None and machine.result.outcome == "failed"):
                    call.cancel()
            for uuid, machine in roster.machines.items():
                if machine.result is None and uuid in providers and uuid not in self._calls:
                    self._calls[uuid] = asyncio.create_task(
                        self._deliver(providers[uuid], machine), name="sending files"
                    )
            is_discovered = self._is_discovered or roster.seconds > max(roster.wait, _MIN_DISCOVERY_TIME)
            if roster.is_finished and is_discovered:
                return
            await asyncio.sleep(_TICK)
            now = time.monotonic()
            roster.advance(min(now - ticked_at, _MAX_TICK))
            ticked_at = now

    async def _end_calls(self) -> None:
        for call in self._calls.values():
            call.cancel()
        await asyncio.gather(*self._calls.values(), return_exceptions=True)

    async def _deliver(self, peer: Peer, machine: Machine) -> None:
        """Call a receiver, and again if it has lost the sender. Return if it has failed or has been lost itself."""
        fruitless = 0
        while machine.result is None:
            self._has_order[peer.uuid] = asyncio.Event()
            receiver = Receiver(peer.uuid, time.monotonic(), self._has_order[peer.uuid].set)
            self._scheduler.receivers[peer.uuid] = receiver
            try:
                await self._follow_reports(peer, machine, receiver)
            except NoRoute, ProviderGone:
                machine.trouble = "it was lost, and has not come back"
                return
            except CallFailed as error:
                fruitless = 0 if receiver.report.received else fruitless + 1
                if error.code != wire.TRY_AGAIN or fruitless >= _MAX_FRUITLESS_CALLS:
                    machine.finish(Verdict("failed", error.reason), self._roster.seconds)
            except (TransferError, InvalidValue) as error:
                machine.finish(Verdict("failed", str(error)), self._roster.seconds)
            finally:
                del self._scheduler.receivers[peer.uuid]
                machine.received_earlier += receiver.report.received
            await asyncio.sleep(_RETRY_DELAY)

    async def _follow_reports(self, peer: Peer, machine: Machine, receiver: Receiver) -> None:
        async with open_stream(self._node, self._service, peer, wire.encode(self._offer)) as reports:
            async for encoded in reports:
                report = wire.decode(encoded, Report)
                self._scheduler.handle_report(receiver, report, time.monotonic())
                machine.heard_at = self._roster.seconds
                machine.idle = report.stalled if report.stalled > 0 else 0.0
                machine.trouble = _trouble_of(report)
                if report.hello is not None:
                    machine.inbox_id = report.hello.inbox_id
                    machine.own_addresses = report.hello.addresses
                    receiver.is_on_wifi = machine.address in report.hello.wifi
                    self._roster.merge_restarts()
                if report.verdict is not None:
                    machine.finish(report.verdict, self._roster.seconds)
                self._wave.handle_report()
                if report.ended:
                    self._needs_plan.set()
        raise TransferError("it has ended the call without a result")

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
        for start in range(0, len(self._encoded_manifest), BLOCK_SIZE):
            yield self._encoded_manifest[start : start + BLOCK_SIZE]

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
        for numbers in request_of(call, Fetch).batches:
            try:
                batch, _ = self._source.manifest.batch(numbers)
                data = await self._read(batch)
            except TransferError as error:
                raise ServiceError(error) from None
            except OSError as error:
                raise ServiceError(f"the sender cannot read {describe(error)}") from None
            yield data

    async def _read(self, numbers: Sequence[int]) -> bytes:
        return await self._worker.run(self._source.read, numbers)


def _trouble_of(report: Report) -> str:
    """Return why a machine fails if nothing changes after this report."""
    if report.stalled < 1:
        return "it has stopped answering"
    return "another transfer of that name hangs there" if report.phase == Phase.WAITING else "its disk hangs"
