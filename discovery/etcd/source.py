"""etcd as a discovery backend: registers this node under a lease, and watches the records of others."""

import asyncio
import random
from collections import deque
from collections.abc import Callable
from contextlib import AsyncExitStack
from functools import partial
from typing import Self

from covey.errors import CoveyError, PeerRefused
from covey.system.interface_watch import InterfaceWatch
from covey.util import timeouts, timers
from covey.util.internals import staggered_race
from covey.util.logs import get_logger
from covey.util.unexpected import contained, keep_running, run_until_one_ends, stop_task

from ..medium import Announcement, SightingSink
from ..reach import address_towards, check_host, own_address
from ..sighting import Sighting
from .core import EtcdCore
from .gateway import SLOW_ROUND_TRIP, EtcdStore, Gateway, HistoryLost, NotPermitted, ResponseTooLarge
from .records import OpenRecords, RecordCodec
from .wire import (
    GRANT,
    KEEPALIVE,
    MAX_VALUE_SIZE,
    PAGE_SIZE,
    PUT,
    RANGE,
    REVOKE,
    WATCH,
    KeyValue,
    decode_lease,
    decode_object,
    decode_page,
    decode_ttl,
    decode_watch_message,
    end_of_prefix,
    put_request,
    range_request,
    watch_request,
)

_ATTEMPT_DELAY = 0.25
"""Seconds that a server has to answer before the next one is tried too, as in RFC 8305."""
_MIN_RETRY_DELAY = 0.2
_MAX_RETRY_DELAY = 10.0
"""Maximum delay in seconds between attempts to reach the store. The delay doubles each time, with jitter. All nodes
lose the store together, and must not overload it as it returns."""
_MAX_REGISTER_DELAY = 300.0
"""Maximum delay in seconds between attempts to register if the store refuses because it is full or the role is
read-only. Only an administrator can change that, so frequent attempts would be wasted."""
_REPEAT_CHECK_INTERVAL = 5.0
"""Maximum seconds between checks for sightings that are due to be repeated."""
_LOOKUP_TIMEOUT = 1.0
"""Timeout in seconds for resolving the store's name to determine our address. The lease must not expire meanwhile."""

_logger = get_logger(__name__)


class EtcdSource:
    """A `DiscoverySource` on etcd.

    Entering returns immediately; the source connects to the store in the background, and reconnects after each failure.
    Meanwhile known records stay valid, and our own remains until its lease expires.

    Args:
        codec: the record format, by default open records of the mesh `covey`.
        new_codec: returns the codec for the mesh's current secret.
        interfaces: names or addresses, of which the first is announced; empty for the one on the route to the store.
        host: name or address at which others reach this node; empty to detect it.
        farewell: timeout in seconds for the goodbye, since closing a node should take less than a second.
        replayed: called with the store's URL when a record was replaced by an older one.

    Attributes:
        registered: set while this node is registered, as far as it can tell.
        following: set while the store reports changes in real time.
        synced: done once the store's records are reported, or each of its servers has failed.
        sessions: the number of successful connections to the store.
    """

    def __init__(
        self,
        announcement: Announcement,
        sink: SightingSink,
        store: EtcdStore,
        *,
        codec: RecordCodec | None = None,
        new_codec: Callable[[], RecordCodec] | None = None,
        interfaces: tuple[str, ...] = (),
        host: str = "",
        farewell: float = 0.4,
        replayed: Callable[[str], None] | None = None,
    ) -> None:
        self._farewell = farewell
        self._announcement = announcement
        self._sink = sink
        self._store = store
        self._codec = codec or OpenRecords("covey")
        self.core = EtcdCore(announcement, self._codec, stale=self._report_replay)
        self._replayed = replayed
        self._new_codec = new_codec
        self._is_rekeyed = False
        self._must_restart = asyncio.Event()
        self._interfaces = interfaces
        self._host = host
        self._stack = AsyncExitStack()
        self._gateway: Gateway | None = None
        self._task: asyncio.Task[None] | None = None
        self._interfaces_changed = asyncio.Event()
        self.registered = asyncio.Event()
        self.following = asyncio.Event()
        self.synced: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._lease = 0
        self._announced = ""
        self._contained = contained("etcd")
        self._is_full = False
        self.sessions = 0
        self._failures = 0
        self._warned: set[tuple[str, type[BaseException]]] = set()

    async def __aenter__(self) -> Self:
        """Start registering and watching in the background.

        Raises:
            OptionError: `host` is not an address, or too long for a sealed record.
        """
        check_host(self._host)
        self._codec.encode(self._announcement, self._host)
        self._task = asyncio.get_running_loop().create_task(keep_running("etcd", self._run), name="etcd")
        return self

    async def __aexit__(self, *_: object) -> None:
        """Send a goodbye, waiting at most `farewell` seconds, and stop."""
        if self._task is None:
            return
        task = self._task
        self._task = None
        try:
            await stop_task(task)
            if self._gateway is not None and self.registered.is_set():
                async with timers.timeout(self._farewell + timeouts.ETCD_GOODBYE.at(self.round_trip)):
                    await self._deregister(self._gateway)
        except Exception as failure:  # An error from the store must not keep the node from leaving.
            _logger.info(
                "etcd: could not remove this node's record; it remains until its lease expires: %s", failure
            )
        finally:
            self.registered.clear()
            await self._stack.aclose()

    @property
    def farewell(self) -> float:
        """The current timeout for the goodbye, in seconds."""
        return self._farewell if self.registered.is_set() else 0.0

    @property
    def round_trip(self) -> float:
        """The seconds of a round trip to the current server; 0 until it has answered."""
        return self._gateway.round_trip if self._gateway is not None else 0.0

    def rekey(self) -> None:
        """Register and watch under the prefix of the mesh's current secret. The old record expires with the lease."""
        if self._new_codec is not None:
            self._is_rekeyed = True
            self._must_restart.set()

    def reread(self) -> None:
        """Read all records again, because a watch reports each one only once."""
        self._must_restart.set()

    @property
    def unanswered(self) -> str:
        """Names the store for as long as its records have never been read."""
        return "" if self.sessions else "the etcd store has not answered"

    def _end_first_round(self) -> None:
        if not self.synced.done():
            self.synced.set_result(None)

    async def wait_started(self) -> None:
        """Wait until this node is registered and is watching the others."""
        await self.registered.wait()
        await self.following.wait()

    # -- sessions

    async def _run(self) -> None:
        """Use one server of the cluster after another until cancelled."""
        urls = deque(self._store.endpoints)
        async with asyncio.TaskGroup() as tasks, InterfaceWatch(self._interfaces_changed.set):
            tasks.create_task(self._repeat_sightings(), name="etcd repeats")
            while True:
                attempts = [partial(self._connect, url) for url in urls]
                gateway, index, _ = await staggered_race(attempts, _ATTEMPT_DELAY)
                started = self._now()
                if gateway is not None and index is not None:
                    await self._use_server(gateway)
                    urls.rotate(-index - 1)  # The server that has just failed comes last.
                await self._stack.aclose()
                if gateway is None or self._failures + 1 >= len(urls):
                    self._end_first_round()
                if self._now() - started > _MAX_RETRY_DELAY:
                    self._failures = 0
                await asyncio.sleep(_backoff(self._failures, _MAX_RETRY_DELAY))
                self._failures += 1

    async def _connect(self, url: str) -> Gateway:
        """Log in at a server. If there are others to choose from, make sure that it answers and has a leader."""
        try:
            gateway = await self._stack.enter_async_context(Gateway(self._store, url, SLOW_ROUND_TRIP))
            if len(self._store.endpoints) > 1:
                prefix = self._codec.prefix
                await gateway.call(RANGE, range_request(prefix, prefix + b"\0", 1, 0))
        except Exception as failure:
            self._report_failure(url, failure)
            raise
        return gateway

    async def _use_server(self, gateway: Gateway) -> None:
        """Use one server until it fails."""
        self._gateway = gateway
        try:
            while True:
                self._announced = ""
                self._must_restart.clear()
                self._renew_codec()
                await run_until_one_ends(
                    self._stay_registered(gateway), self._read_and_watch(gateway), self._wait_for_restart()
                )
        except Exception as failure:
            self._report_failure(gateway.url, failure)
            self._gateway = None  # No goodbye can be sent until the next attempt.
        finally:
            self.following.clear()

    def _report_failure(self, url: str, failure: Exception) -> None:
        if isinstance(failure, CoveyError):
            self._log_failure(url, failure)
            return
        with self._contained:
            raise failure

    async def _wait_for_restart(self) -> None:
        await self._must_restart.wait()

    def _renew_codec(self) -> None:
        if self._is_rekeyed and self._new_codec is not None:
            self._is_rekeyed = False
            self._codec = self._new_codec()
            self.core = EtcdCore(self._announcement, self._codec, stale=self._report_replay)

    def _log_failure(self, url: str, failure: BaseException, consequence: str = "") -> None:
        """Log each kind of failure once per server, until the store works again."""
        kind = (url, type(failure))
        log = _logger.info if kind in self._warned else _logger.warning
        self._warned.add(kind)
        reason = getattr(failure, "reason", "")
        if not reason:
            reason = str(failure).removeprefix(f"{url}: ").removeprefix("etcd: ")
        log("etcd at %s: %s%s; trying again", url, reason, consequence)

    # -- our record

    async def _stay_registered(self, gateway: Gateway) -> None:
        """Keep the lease alive and the record up to date; if the store refuses, back off."""
        refusals = 0
        while True:
            self._interfaces_changed.clear()
            delay = self._store.ttl / 3
            try:
                await self._register(gateway)
                refusals = 0
            except (PeerRefused, NotPermitted) as error:
                self.registered.clear()
                self._log_failure(gateway.url, error, ", so others do not find this node there")
                delay = _backoff(refusals, _MAX_REGISTER_DELAY, delay)
                refusals += 1
            await timers.wait_event(self._interfaces_changed, delay)

    async def _register(self, gateway: Gateway) -> None:
        """Renew the lease, or get a new one, and write this node's record unless it is up to date."""
        if not self._lease or not decode_ttl(await gateway.call(KEEPALIVE, {"ID": str(self._lease)})):
            self.registered.clear()
            self._announced = ""
            self._lease = decode_lease(await gateway.call(GRANT, {"TTL": str(self._store.ttl)}))
        host = await self._own_host(gateway.url)
        if host != self._announced:
            value = self._codec.encode(self._announcement, host)
            await gateway.call(PUT, put_request(self._codec.key_of(self._announcement), value, self._lease))
            self._announced = host
        self.registered.set()

    async def _deregister(self, gateway: Gateway) -> None:
        value = self._codec.encode(self._announcement, "")
        await gateway.call(PUT, put_request(self._codec.key_of(self._announcement), value, self._lease))
        await gateway.call(REVOKE, {"ID": str(self._lease)})

    async def _own_host(self, url: str) -> str:
        """Return the address to announce, or the previous one if looking up the store's name takes too long."""
        if self._host:
            return self._host
        try:
            async with timers.timeout(_LOOKUP_TIMEOUT):
                return await address_towards(f"tcp://{url.partition('://')[2]}", self._interfaces)
        except TimeoutError:
            return self._announced or own_address(self._interfaces)

    # -- other nodes

    async def _read_and_watch(self, gateway: Gateway) -> None:
        """Read all records, then watch for changes; start again if the store no longer has all changes."""
        while True:
            try:
                revision = await self._read_all(gateway)
            except HistoryLost:
                # The store compacted this revision between two pages, so start again with the current one.
                await asyncio.sleep(_MIN_RETRY_DELAY)
                continue
            self.sessions += 1
            self._end_first_round()
            await self._watch(gateway, revision + 1)
            await asyncio.sleep(_MIN_RETRY_DELAY)

    async def _read_all(self, gateway: Gateway) -> int:
        """Read all records of one revision; return its number."""
        start = self._codec.prefix
        end = end_of_prefix(self._codec.prefix)
        entries: list[KeyValue] = []
        revision = 0
        limit = PAGE_SIZE
        while True:
            try:
                page = decode_page(await gateway.call(RANGE, range_request(start, end, limit, revision)))
            except ResponseTooLarge:
                if limit == 1:
                    raise
                limit = max(1, limit // 8)  # Another program stored long values under our prefix.
                continue
            revision = revision or page.header.revision
            entries += [KeyValue(entry.key, entry.value[: MAX_VALUE_SIZE + 1]) for entry in page.entries]
            if not page.has_more or not page.entries or len(entries) >= self.core.limit:
                break
            start = page.entries[-1].key + b"\0"
        self._report(self.core.replace_all(entries, self._now()))
        return revision

    async def _watch(self, gateway: Gateway, revision: int) -> None:
        """Handle the changes since a revision; return when the store no longer has all of them."""
        request = watch_request(self._codec.prefix, end_of_prefix(self._codec.prefix), revision)
        own_key = self._codec.key_of(self._announcement)
        async with gateway.stream(WATCH, request) as lines:
            async for line in lines:
                update = decode_watch_message(decode_object(line))
                for change in update.changes:
                    if change.key == own_key and change.value is None:
                        # The lease may still be alive; its next renewal restores the record.
                        self._announced = ""
                    self._report(self.core.apply(change, self._now()))
                if update.compact_revision:
                    return
                if update.is_canceled:
                    raise CoveyError(f"the watch was canceled: {update.reason[:200] or 'no reason given'}")
                self.following.set()
                if self.registered.is_set():
                    self._warned.clear()
        raise CoveyError("the watch ended")

    def _report_replay(self) -> None:
        if self._replayed is not None:
            self._replayed(self._gateway.url if self._gateway is not None else "etcd")

    async def _repeat_sightings(self) -> None:
        """Repeat the sightings of all nodes periodically."""
        while True:
            due = self.core.next_timeout()
            delay = max(0.0, due - self._now())
            await asyncio.sleep(min(delay, _REPEAT_CHECK_INTERVAL))
            self._report(self.core.handle_timeout(self._now()))
            if self.core.is_full and not self._is_full:
                self._is_full = True
                _logger.warning(
                    "etcd: more than %d records; further nodes are not discovered", self.core.limit
                )

    def _report(self, sightings: list[Sighting]) -> None:
        for sighting in sightings:
            with self._contained:
                self._sink(sighting)

    def _now(self) -> float:
        return asyncio.get_running_loop().time()


def _backoff(failures: int, maximum: float, minimum: float = _MIN_RETRY_DELAY) -> float:
    """Return the seconds until the next attempt, doubled with each failure, with jitter."""
    delay = min(minimum * 2.0 ** min(failures, 16), maximum)
    jitter = 0.5 + random.random() / 2
    return delay * jitter
