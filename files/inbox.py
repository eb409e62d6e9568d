"""`receive_files`: an inbox, which stores what members send."""

import asyncio
import os
from collections import deque
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, suppress
from typing import Final, Self
from uuid import UUID

from covey.errors import ResourceError, ServiceError, TransferError
from covey.mesh.node import Node
from covey.mesh.services.server import Call
from covey.system.interface_lookup import interface_addresses, is_wireless
from covey.system.threads import in_thread
from covey.util.cycles import cancel_and_release
from covey.util.marks import asynchronous, built_in
from covey.util.sizes import size_text
from covey.util.unexpected import stop_task
from covey.util.values import Value

from . import wire
from .calls import machine_name, request_of
from .download import Download, SenderLost
from .manifest import text_of
from .state import open_inbox
from .store import tidy
from .wire import DEFAULT_INBOX, Fetch, Hello, Offer, Outcome, Verdict
from .worker import Stopped, Worker

_MAX_TRANSFERS: Final = 64
_MAX_FETCHES: Final = 256
_MAX_UNREAD: Final = 1000
_TIDY_INTERVAL: Final = 3600.0
_CLOSING_TIME: Final = 3.0
"""Seconds without progress after which a closing inbox leaves a begun update to the next start."""


class Arrival(Value):
    """A transfer that an inbox has finished.

    Attributes:
        name: the file or folder in the inbox.
        sender: the name of the machine that has sent it; empty for an update that was completed after a crash.
        outcome: `updated`, `unchanged` or `failed`.
        error: why it has failed.
        received: the bytes that came over the network.
    """

    name: str
    sender: str
    outcome: Outcome
    error: str = ""
    received: int = 0


def arrival_text(arrival: Arrival) -> str:
    """Return a line for a log."""
    details = {"updated": f" ({size_text(arrival.received)} received)", "failed": f": {arrival.error}"}
    if not arrival.sender:
        return f"{arrival.name}: {arrival.outcome} (completed after a crash)"
    return f"{arrival.name} from {arrival.sender}: {arrival.outcome}{details.get(arrival.outcome, '')}"


@asynchronous
def receive_files(node: Node, folder: str | os.PathLike[str], *, inbox: str = DEFAULT_INBOX) -> FileInbox:
    """Return an inbox, which stores what members send with `send_files` for the duration of its `async with` block.

    ::

        async with covey.receive_files(node, "/srv/models") as arrivals:
            async for arrival in arrivals:
                print(arrival.name, arrival.outcome)

    Args:
        node: a running node.
        folder: where files are stored; it is created if it is missing.
        inbox: the name by which senders choose this folder.

    Raises:
        OptionError: the name of the inbox is invalid.
    """
    return FileInbox(node, folder, wire.checked_inbox(inbox))


@asynchronous
class FileInbox:
    """The result of `receive_files`. It yields an `Arrival` for each transfer, but also works if nobody reads those."""

    def __init__(self, node: Node, folder: str | os.PathLike[str], inbox: str) -> None:
        self._node = node
        self._folder = os.fsencode(folder)
        self._inbox = inbox
        self._id = ""
        self._downloads: dict[tuple[UUID, str], Download] = {}
        self._closing: dict[asyncio.Future[None], Callable[[], float]] = {}
        """The ends of threads that may be in an update, each with the seconds for which it has been stalled."""
        self._arrivals: deque[Arrival] = deque(maxlen=_MAX_UNREAD)
        self._has_changed = asyncio.Event()
        self._stack: AsyncExitStack | None = None

    def __repr__(self) -> str:
        return f"<covey.FileInbox {self._inbox!r} in {os.fsdecode(self._folder)!r}>"

    async def __aenter__(self) -> Self:
        """Settle what a crash has interrupted, and begin to receive.

        Raises:
            ResourceError: the folder cannot be created or written.
            PermissionDenied: the node's certificate does not permit the inbox.
            StateError: the node already has an inbox of that name.
        """
        node = self._node
        async with AsyncExitStack() as stack:
            stack.push_async_callback(self._wait_for_disk)
            worker = Worker("covey inbox")
            stack.callback(lambda: self._note_closing(worker.close(), lambda: worker.stalled))
            try:
                await worker.run(self._open)
                await self._tidy(worker)
            except OSError as error:
                raise ResourceError.of(os.fsdecode(error.filename or self._folder), error) from error
            stack.push_async_callback(
                stop_task, asyncio.create_task(self._keep_tidy(worker), name="an inbox")
            )
            for service, handler, limit in (
                (wire.relay_service(self._inbox), self._relay, _MAX_FETCHES),
                (wire.inbox_service(self._inbox), self._receive, _MAX_TRANSFERS),
            ):
                await stack.enter_async_context(node.serve(service, handler, limit=limit, drain=0))
            self._stack = stack.pop_all()
        return self

    async def __aexit__(self, *_: object) -> None:
        """Stop receiving. The next `send_files` continues a transfer that this interrupts."""
        stack = self._stack
        try:
            if stack is not None:
                await stack.aclose()
        finally:
            # The iteration ends only now, because an update that the inbox has waited for is an arrival too.
            self._stack = None
            self._has_changed.set()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Arrival:
        """Return the next finished transfer. Only the last 1,000 wait to be read."""
        while not self._arrivals:
            if self._stack is None:
                raise StopAsyncIteration
            self._has_changed.clear()
            await self._has_changed.wait()
        return self._arrivals.popleft()

    def _open(self) -> None:
        self._folder = os.path.realpath(self._folder)
        self._id = open_inbox(self._folder)

    def _hello(self) -> Hello:
        interfaces = interface_addresses()
        wifi = tuple(one.address for one in interfaces if is_wireless(one))
        ipv4 = sorted(one.address for one in interfaces if ":" not in one.address)
        return Hello(self._id, wifi, tuple(ipv4))

    async def _keep_tidy(self, worker: Worker) -> None:
        while True:
            await asyncio.sleep(_TIDY_INTERVAL)
            with suppress(OSError):  # The inbox is gone, which each transfer reports.
                await self._tidy(worker)

    async def _tidy(self, worker: Worker) -> None:
        for name in await worker.run(tidy, self._folder, worker):
            self._note_arrival(name, "", Verdict("updated"))

    def _note_arrival(self, name: bytes, sender: str, verdict: Verdict | None) -> None:
        if verdict is not None:
            text = text_of(name[:255])
            self._arrivals.append(Arrival(text, sender, verdict.outcome, verdict.error, verdict.received))
            self._has_changed.set()

    def _note_closing(self, closing: asyncio.Future[None], stalled: Callable[[], float]) -> None:
        self._closing[closing] = stalled
        closing.add_done_callback(self._closing.pop)

    async def _wait_for_disk(self) -> None:
        """Let begun updates end, because they would leave files of two versions until the next start."""
        while any(stalled() < _CLOSING_TIME for stalled in self._closing.values()):
            await asyncio.wait(self._closing, timeout=_CLOSING_TIME / 10)

    @built_in
    async def _receive(self, call: Call) -> AsyncIterator[bytes]:
        """Run a transfer, and yield its reports until it fails or the sender ends the call."""
        offer = request_of(call, Offer)
        hello = await in_thread(self._hello)
        download = Download(self._node, call.peer, self._inbox, self._folder, offer, hello)
        key = call.peer.uuid, offer.transfer
        self._downloads[key] = download
        sender = machine_name(self._node, call.peer)
        running = asyncio.create_task(self._run(download, offer, sender), name="receiving files")
        try:
            while True:
                report = download.take_report()
                yield wire.encode(report)
                if report.verdict is not None and report.verdict.outcome == "failed":
                    return
                await download.wait_for_news()
                if running.done():
                    running.result()
        finally:
            if self._downloads.get(key) is download:
                del self._downloads[key]
            cancel_and_release(running)
            closing = download.close()
            if download.verdict is None:
                # A begun update ends without its sender, and the next transfer would only report `unchanged`.
                closing.add_done_callback(
                    lambda _: self._note_arrival(offer.name, sender, download.committed)
                )
            self._note_closing(closing, lambda: download.take_report().stalled)
            await asyncio.gather(running, return_exceptions=True)

    async def _run(self, download: Download, offer: Offer, sender: str) -> None:
        try:
            await download.run()
        except SenderLost as error:
            raise ServiceError(f"it has lost the sender: {error}", code=wire.TRY_AGAIN) from None
        if not offer.dry_run:
            self._note_arrival(offer.name, sender, download.verdict)

    @built_in
    async def _relay(self, call: Call) -> AsyncIterator[bytes]:
        """Pass blocks on to another receiver."""
        fetch = request_of(call, Fetch)
        download = next(
            (one for (_, transfer), one in self._downloads.items() if transfer == fetch.transfer), None
        )
        if download is None:
            raise ServiceError("this machine is not part of that transfer")
        for batch in fetch.batches:
            try:
                data = await download.read(batch)
            except (TransferError, OSError, Stopped) as error:
                raise ServiceError(error) from None
            yield data
