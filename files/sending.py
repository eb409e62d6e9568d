"""`send_files`: checks its arguments, and runs one transfer, or further ones for the machines that appear later."""

import asyncio
import os
import time
from collections.abc import Callable, Iterable
from functools import partial
from typing import Final, NoReturn
from uuid import uuid4

from msgspec.structs import replace

from covey.errors import OptionError, ResourceError, TransferError
from covey.mesh.internal import check_may_call
from covey.mesh.node import Node
from covey.mesh.peer import Liveness
from covey.mesh.services.tags import checked_tags
from covey.system.threads import in_thread
from covey.util.durations import check_duration
from covey.util.logs import get_logger
from covey.util.marks import asynchronous
from covey.util.unexpected import run_until_one_ends

from . import wire
from .bandwidth import Bandwidth, checked_limit
from .destinations import MAX_COUNT, Destinations, SendResult
from .exclusions import Exclusions
from .finder import Finder
from .follow_ups import FollowUps
from .manifest import check_name
from .source import Source
from .transfer import Progress, Transfer
from .wire import DEFAULT_INBOX, DEFAULT_WAIT, Channels, Offer, Verdict

_log = get_logger(__name__)
_KEEP_INTERVAL: Final = 0.5
"""Seconds between two looks for new machines."""
_DISCOVERY_TIME: Final = 3.0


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
    exclude: str | Iterable[str] = (),
    keep: bool = False,
    bwlimit: float | str | None = None,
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
        wait: seconds to wait for a machine that is missing, lost or stopped, gets no data, or whose disk hangs.
        name: the name in the inbox; defaults to the last part of `path`.
        inbox: the name that the receivers have given their inbox.
        delete: remove the files that the source lacks.
        force: replace files that covey did not write or that were changed on the receiver, apply the source's modes,
            and read all files again.
        dry_run: change nothing, and list in each result what would change.
        follow_links: send what symbolic links point to, instead of the links.
        exclude: patterns of `.gitignore` for paths that are not read, sent, deleted or in conflict. They are relative
            to `path`: for `site/uploads` in the source `site`, write `/uploads`.
        keep: never return, but serve each machine that appears later too. The results are logged.
        bwlimit: the most that this node sends each second, in bytes, or as text such as `"50MB"` or `"400Mbit"`.

    Cancel: the next call continues.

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
        exclude=exclude,
        keep=keep,
        bwlimit=bwlimit,
    )
    return await sending.run(_log_result if keep else lambda _result: None)


class Sending:
    """One run of `send_files`, with its arguments and errors."""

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
        exclude: str | Iterable[str],
        keep: bool,
        bwlimit: float | str | None,
    ) -> None:
        check_duration("wait", wait, at_least=0, is_required=True)
        if not 1 <= count <= MAX_COUNT:
            raise OptionError("count", f"must be between 1 and {MAX_COUNT}; got {count!r:.40}")
        if not os.fspath(path):
            raise OptionError("path", "is empty")
        self._node = node
        self._path = path
        self._name = name
        self._inbox = wire.checked_inbox(inbox)
        self._finder = Finder(node, wire.inbox_service(inbox), checked_tags(tags))
        self._names = {to} if isinstance(to, str) else set(to)
        self._keeps = keep
        self._bandwidth = Bandwidth(checked_limit(bwlimit))
        self._exclusions = Exclusions(exclude, delete=delete)
        patterns = self._exclusions.patterns
        self._offer = Offer("", b"", 0, delete, force, dry_run, part_size=self._bandwidth.part_size)
        self._new_source = partial(Source, path, follow_links=follow_links, exclude=patterns, reads_all=force)
        # A sender that stays may well start before its first machine.
        self._destinations = Destinations(self._names, 0 if keep and count == 1 else count, wait)
        self._transfer: Transfer | None = None

    async def run(self, on_result: Callable[[SendResult], None]) -> list[SendResult]:
        """Send, pass each result on as it comes, and return them all."""
        check_may_call(self._node, self._finder.service)
        name = await in_thread(self._stored_name)
        check_name(name)
        exclude = await in_thread(partial(self._exclusions.for_receivers, self._path, os.fsdecode(name)))
        self._offer = replace(self._offer, name=name, exclude=exclude)
        if self._keeps:
            # A machine that discovery finds only after a short hashing would count as late, and be served twice.
            await run_until_one_ends(
                self._finder.add_unheard(self._destinations), asyncio.sleep(_DISCOVERY_TIME)
            )
        await self._send(on_result)
        for result in self._destinations.absent():
            on_result(result)
        if self._keeps:
            await self._keep(on_result)
        return self._destinations.results()

    def progress(self) -> Progress | None:
        """Return the state of the transfer; None while there is none."""
        return None if self._transfer is None else self._transfer.progress()

    def machine_names(self) -> list[str]:
        """Return the name of each machine that the latest transfer has found, or expects."""
        return self._destinations.names()

    def has_met_a_machine(self) -> bool:
        """Whether the latest transfer has met a machine, apart from those in maintenance."""
        return any(machine.address for machine in self._destinations.machines.values())

    def _stored_name(self) -> bytes:
        return os.fsencode(
            os.path.basename(os.path.abspath(self._path)) if self._name is None else self._name
        )

    async def _send(self, on_result: Callable[[SendResult], None]) -> None:
        offer = replace(self._offer, transfer=uuid4().hex)
        self._transfer = Transfer(
            self._node,
            self._new_source(),
            offer,
            channels=Channels.of(self._inbox, offer.transfer),
            finder=self._finder,
            destinations=self._destinations,
            bandwidth=self._bandwidth,
            on_results=partial(self._pass_results, on_result),
        )
        try:
            await self._transfer.run()
        finally:
            self._transfer = None

    def _pass_results(self, on_result: Callable[[SendResult], None]) -> None:
        for result in self._destinations.take_new_results():
            on_result(result)

    async def _keep(self, on_result: Callable[[SendResult], None]) -> NoReturn:
        """Run a transfer whenever a machine is due. Each reads the source again."""
        follow_ups = FollowUps()
        while True:
            for uuid, machine in self._destinations.machines.items():
                # A machine that joined after the hashing may have got an outdated list, so it is due again at once.
                is_late = machine.has_succeeded and machine.found_at > 0
                if not is_late:
                    follow_ups.note(uuid, time.monotonic(), has_failed=not machine.has_succeeded)
            self._destinations = await self._wait_for_due(follow_ups)
            try:
                await self._send(on_result)
            except (TransferError, ResourceError) as error:
                for machine in self._destinations.machines.values():
                    machine.finish(Verdict("failed", f"at the sender, {error}"), 0)
                self._pass_results(on_result)

    async def _wait_for_due(self, follow_ups: FollowUps) -> Destinations:
        while True:
            await asyncio.sleep(_KEEP_INTERVAL)
            receivers = self._finder.receivers()
            is_alive = {uuid: peer.liveness == Liveness.ALIVE for uuid, peer in receivers.items()}
            not_due = follow_ups.not_due(is_alive, time.monotonic())
            not_due |= {uuid for uuid in receivers if not is_alive[uuid]}
            destinations = Destinations(
                self._names, 0, self._destinations.wait, skipped=not_due, is_follow_up=True
            )
            self._finder.update(destinations)
            if destinations.machines:
                return destinations


def _log_result(result: SendResult) -> None:
    if result.outcome == "failed":
        _log.warning("cannot send to %r: %s", result.machine, result.error)
    else:
        _log.info("sent to %r: %s", result.machine, result.outcome)
