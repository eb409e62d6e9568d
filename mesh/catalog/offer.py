"""Offers a port, and announces the results of its health check."""

import asyncio
import time
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Self

from msgspec.structs import asdict, replace

from covey.errors import OptionError, PermissionDenied, ServiceError, StateError
from covey.security.trust.permissions import Action, Permissions
from covey.system.loops import check_loop, check_loop_to_close, running_loop, warn_from_finalizer
from covey.util.durations import check_duration
from covey.util.logs import get_logger
from covey.util.marks import asynchronous
from covey.util.rate_limits import TokenBucket
from covey.util.timers import wait_event
from covey.util.unexpected import keep_running, stop_task
from covey.util.values import Value

from ..services.dispatcher import ServiceDispatcher
from ..services.server import Call, Serving
from . import CHECK_INTERVAL, CHECK_TIMEOUT, wire
from .advertiser import Advertiser, Listing, checked_service_type, instance_name, txt_properties
from .checks import Check, Checker, CheckFailed, checked_check
from .instance import checked_tags
from .machine import OwnMachine

_log = get_logger(__name__)
_MIN_INTERVAL = 0.1
"""The shortest `check_interval`, in seconds. Each check takes a connection or a process."""
_THRESHOLD = 2
"""Default number of consecutive results that change the state. `_Health` has the exceptions, such as a timeout."""
_REASON_LIMIT = (1 / 60, 5.0)
"""Rate per second and burst of new reasons that are logged and announced while a port stays down. A reason with a
timestamp is new every time, and each announcement reaches all nodes."""
_FAILURE_NOTICE = 1.0
"""Seconds between announcing a failure and leaving, so that a lost announcement is repeated before the goodbye."""


class OfferSettings(Value):
    """The validated arguments of `Node.offer`."""

    name: str
    port: int
    tags: tuple[str, ...]
    address: str
    check: Check
    check_tags: tuple[str, ...]
    check_interval: float
    check_timeout: float
    check_failures: int | None
    check_successes: int | None
    advertise: str

    @property
    def key(self) -> tuple[str, str, int]:
        """The fields that identify an offer within its node."""
        return self.name, self.address, self.port

    def arguments(self) -> dict[str, Any]:
        """Return the arguments for `Node.offer`."""
        return asdict(self)

    def service(self, *, is_up: bool) -> str:
        """Return the name of the service that announces this offer. Raises OptionError if it is too long."""
        return wire.encode(wire.OfferedPort(self.name, self.port, is_up, self.tags, self.address))


def offer_settings(
    name: str,
    port: int,
    *,
    tags: str | Iterable[str] = (),
    address: str | None = None,
    check: str | Sequence[str] = "listens",
    check_tags: str | Iterable[str] = (),
    check_interval: float = CHECK_INTERVAL,
    check_timeout: float = CHECK_TIMEOUT,
    check_failures: int | None = None,
    check_successes: int | None = None,
    advertise: str | None = None,
) -> OfferSettings:
    """Validate the arguments of `Node.offer`. Raises OptionError with the name of the invalid one."""
    if isinstance(port, bool) or not isinstance(port, int) or not 0 < port < 65536:
        raise OptionError("port", f"must be a number from 1 to 65535; got {port!r:.40}")
    if address and not wire.host_address(address):
        raise OptionError("address", f"must be the IP address of one host; got {address!r:.60}")
    check_duration("check_interval", check_interval, at_least=_MIN_INTERVAL, is_finite=True, is_required=True)
    check_duration("check_timeout", check_timeout, above=0, is_finite=True, is_required=True)
    keys = (check_tags,) if isinstance(check_tags, str) else tuple(check_tags)
    if keys and isinstance(check, str):
        raise OptionError("check_tags", "needs a program as the check, which prints the tags")
    if any(not key or "=" in key for key in keys):
        raise OptionError("check_tags", "takes the keys of tags, such as 'role' for 'role=primary'")
    settings = OfferSettings(
        wire.checked_name(name),
        port,
        checked_tags(tags),
        wire.host_address(address or ""),
        checked_check(check),
        keys,
        check_interval,
        check_timeout,
        _checked_threshold("check_failures", check_failures),
        _checked_threshold("check_successes", check_successes),
        checked_service_type(advertise),
    )
    settings.service(is_up=False)  # This raises if the service's name would be too long.
    return settings


def _checked_threshold(name: str, count: int | None) -> int | None:
    if count is None:
        return None
    if isinstance(count, bool) or not isinstance(count, int) or count < 1:
        raise OptionError(name, f"must be a whole number of at least 1; got {count!r:.40}")
    return count


def require_permission(permissions: Permissions, service: str = "", tags: Iterable[str] = ()) -> None:
    """Raise PermissionDenied unless a certificate permits the service, if one is given, and the tags."""
    if service and not permissions.allow(Action.OFFER, service):
        raise PermissionDenied("offer", service, str(permissions.offer))
    for tag in tags:
        if not permissions.may_shout_to(tag):
            raise PermissionDenied("have the tags", tag, str(permissions.groups))


class OwnOffers:
    """State shared by all offers of one node."""

    def __init__(self, machine: OwnMachine, services: ServiceDispatcher, tasks: asyncio.TaskGroup) -> None:
        self.machine = machine
        self.services = services
        self.tasks = tasks
        self.checker = Checker()
        self.active: dict[tuple[str, str, int], Offer] = {}
        self.is_closed = False
        machine.observers.append(self._addresses_changed)

    def _addresses_changed(self) -> None:
        for offer in self.active.values():
            if offer._is_running:
                offer._addresses_changed()

    def update_listings(self, name: str) -> None:
        """Update what mDNS announces for the ports of a name, whose instance names depend on each other."""
        for offer in self.active.values():
            if offer._settings.name == name:
                offer._update_listing()

    def create(self, name: str, port: int, **options: Any) -> Offer:
        """Implement `Node.offer`."""
        return Offer(self, offer_settings(name, port, **options))

    def authorize(self, settings: OfferSettings) -> OfferSettings:
        """Return the settings. Raises PermissionDenied unless the certificate permits the port and its tags."""
        require_permission(self.machine.permissions, settings.service(is_up=True), settings.tags)
        return settings

    async def close(self) -> None:
        """Stop all checks and advertisements."""
        self.is_closed = True
        offers = list(self.active.values())
        for offer in offers:
            offer._update_listing()
        for offer in offers:
            await offer.stop_checks()
            await offer._advertiser.wait_stopped()
        await self.checker.close()


@asynchronous
class Offer:
    """A port that is offered and health-checked for the duration of an `async with` block.

    Attributes:
        is_healthy: whether the port is up.
        problem: why it is down; empty while it is up.
    """

    is_healthy: bool
    problem: str
    _was_entered = True  # This class-level default keeps `__del__` quiet if `__init__` has raised.

    def __init__(self, offers: OwnOffers, settings: OfferSettings) -> None:
        self.is_healthy = False
        self.problem = ""
        self._offers = offers
        self._settings = offers.authorize(settings)
        self._reported_tags: tuple[str, ...] = ()
        """The tags that the check printed."""
        self._health: dict[str, _Health] = {}
        self._passing: tuple[str, ...] = ()
        """The addresses at which the port is up, or last was."""
        self._checked_version = 0
        """The `OwnMachine.version` at the start of the last check."""
        self._reported_problem = ""
        """The problem that was last logged, and that is announced. Rate limiting may keep it behind `problem`."""
        self._new_reasons = TokenBucket(*_REASON_LIMIT)
        self._has_failed = False
        self._announced: tuple[object, ...] = ()
        """The state at the last announcement; empty to force the next one."""
        self._serving: Serving | None = None
        self._task: asyncio.Task[None] | None = None
        self._is_running = False
        """Whether changes are announced: from the end of `__aenter__` until the checks stop."""
        self._checked = asyncio.Event()
        """Set when the first check has ended, or has been stopped."""
        self._refusal: StateError | None = None
        """Why this process cannot run the first check at all."""
        self._advertiser = Advertiser(offers.tasks)
        self._was_entered = False
        self._loop = running_loop()

    def __repr__(self) -> str:
        state = "up" if self.is_healthy else "down"
        return f"<covey.Offer of port {self._settings.port} as {self._settings.name!r}, {state}>"

    @property
    def tags(self) -> tuple[str, ...]:
        """The port's own tags, including those that its check has set."""
        return self._all_tags(self._reported_tags)

    async def set_tags(self, tags: str | Iterable[str]) -> None:
        """Replace the port's own tags in one step. Tags set by its check are kept.

        Raises:
            OptionError: a tag is invalid, or the tags are too long in total.
            PermissionDenied: the node's certificate does not permit one.
        """
        check_loop(self._loop)
        self.reconfigure(replace(self._settings, tags=checked_tags(tags)))

    def reconfigure(self, settings: OfferSettings) -> None:
        """Change the settings, but keep the state; the name, address and port must be the same."""
        kept = tuple(tag for tag in self._reported_tags if tag.partition("=")[0] in settings.check_tags)
        # This raises if the tags no longer fit into the service's name.
        replace(settings, tags=(*settings.tags, *kept)).service(is_up=False)
        former = self._settings
        self._settings = self._offers.authorize(settings)
        self._reported_tags = kept
        if not self._is_running:
            return
        has_new_check = (settings.check, settings.check_timeout) != (former.check, former.check_timeout)
        if has_new_check:
            self._start_checks()  # Restart the checks now, because the former check may hang until its timeout.
        self._announce()
        if settings.advertise != former.advertise:
            self._offers.update_listings(settings.name)

    async def __aenter__(self) -> Self:
        """Check the port once, and offer it with that result.

        Raises:
            StateError: this node already offers the port under this name, or has left.
            OptionError: the node has the maximum number of services.
        """
        await self._enter(patience=None)
        return self

    async def _enter(self, patience: float | None) -> None:
        """Offer the port. If its first check takes more than `patience` seconds, it is down until that ends."""
        self._was_entered = True
        check_loop(self._loop)
        self._health = {}
        active = self._offers.active
        settings = self._settings
        if settings.key in active:
            raise StateError(f"this node already offers port {settings.port} as {settings.name!r}")
        active[settings.key] = self
        try:
            await self._offers.machine.announce()
            checked = asyncio.Event()
            self._checked = checked
            self._refusal = None
            self._start_checks().add_done_callback(lambda _: checked.set())
            await wait_event(checked, patience)
            if self._refusal is not None:
                raise self._refusal
            if self._offers.is_closed:
                raise StateError("the node has left the mesh")
            if not self._health:
                self._conclude("its first check is still running")
            twin = active.get((settings.name, "", settings.port))
            if settings.address and twin and twin._is_running:
                # `twin` offers the same port without an address. Announce it again first, because its service may have
                # the name that this offer needs.
                twin._announced = ()
                twin._announce()
            self._announce()
        except BaseException:
            del active[settings.key]
            self._withdraw()
            await self.stop_checks()
            raise
        self._is_running = True
        if settings.advertise:
            self._offers.update_listings(settings.name)

    async def __aexit__(self, *_: object) -> None:
        """Withdraw the port."""
        check_loop_to_close(self._loop)
        self._offers.active.pop(self._settings.key, None)
        self.is_healthy = False
        self._withdraw()
        await self.stop_checks()
        await self._advertiser.wait_stopped()
        if self._settings.advertise:
            self._offers.update_listings(self._settings.name)

    async def stop_checks(self) -> None:
        """Stop checking, and terminate any running check program."""
        check_loop_to_close(self._loop)
        self._is_running = False
        self._update_listing()
        task = self._task
        self._task = None
        if task is not None:
            await stop_task(task)

    def __del__(self, warn: Callable[..., None] = warn_from_finalizer) -> None:
        """Warn if `async with` was forgotten, as Python warns of a forgotten `await`."""
        if not self._was_entered:
            advice = "write `async with node.offer(...)`, or `with` in covey.blocking"
            warn(f"port {self._settings.name!r} was never offered: {advice}", RuntimeWarning)

    # -- checks

    def _start_checks(self) -> asyncio.Task[None]:
        """Check now and then periodically, in place of any check that is running."""
        if self._task is not None:
            self._task.cancel()
        checking = keep_running("a health check", self._check_periodically)
        self._task = self._offers.tasks.create_task(checking, name=f"health check of {self._settings.name}")
        return self._task

    async def _check_periodically(self) -> None:
        clock = asyncio.get_running_loop().time
        machine = self._offers.machine
        while True:
            try:
                await self._check()
            except StateError as error:
                if self._is_running:
                    raise
                self._refusal = error
                return
            finally:
                self._checked.set()
            if self._is_running:
                self._announce()
            # All offers wake up together, so that they share one snapshot of the listening ports.
            interval = self._settings.check_interval
            due = clock() // interval * interval + interval
            while (left := due - clock()) > 0:
                has_new_interval = interval != self._settings.check_interval
                has_new_addresses = self._checked_version != machine.version
                if has_new_interval or has_new_addresses:
                    break
                # Sleep in steps, so that a new interval or address applies soon.
                await asyncio.sleep(min(left, CHECK_INTERVAL))

    @property
    def _hosts(self) -> tuple[str, ...]:
        """The addresses at which clients may connect."""
        return (self._settings.address,) if self._settings.address else self._offers.machine.hosts

    async def _check(self) -> None:
        settings = self._settings
        offers = self._offers
        hosts = self._hosts
        self._checked_version = offers.machine.version
        failures, output = await offers.checker.run(
            settings.check,
            hosts,
            settings.port,
            settings.check_timeout,
            is_local=hosts[0] in offers.machine.hosts,
        )
        has_passed_somewhere = len(failures) < len(hosts)
        if self._settings.check_tags and has_passed_somewhere:
            try:
                self._reported_tags = self._tags_in(output)
            except CheckFailed as failure:
                failures = dict.fromkeys(hosts, failure)
        # Drop the state of addresses that the machine has lost during the check, and add the new ones.
        self._health = {host: self._health.get(host) or _Health() for host in self._hosts}
        for host in self._health.keys() & hosts:
            self._health[host].record(failures.get(host), self._settings)
        first_failure = next(iter(failures.values()), None)
        self._conclude(self.problem if first_failure is None else str(first_failure))

    def _tags_in(self, output: str) -> tuple[str, ...]:
        """Return the tags that a check printed. Raises CheckFailed if they cannot be announced."""
        lines = map(str.strip, output.splitlines())
        try:
            tags = checked_tags(line for line in lines if line.partition("=")[0] in self._settings.check_tags)
            service = replace(self._settings, tags=self._all_tags(tags)).service(is_up=True)
            require_permission(self._offers.machine.permissions, service, tags)
        except (OptionError, PermissionDenied) as error:
            raise CheckFailed(f"its check printed invalid tags: {error}", is_conclusive=True) from None
        return tags

    def _conclude(self, problem: str) -> None:
        """Derive the port's state from that of its addresses, and log a change."""
        passing = tuple(host for host, health in self._health.items() if health.is_up)
        was_healthy = self.is_healthy
        self.is_healthy = bool(passing)
        self._passing = passing or self._passing
        problem = "" if passing else wire.printable_reason(problem)
        self.problem = problem
        if problem == self._reported_problem:
            return
        is_new_state = was_healthy != self.is_healthy or self._has_failed
        # A new reason in the same state is rate-limited, because a check program may print something new each time,
        # such as the time of day.
        may_report = is_new_state or self._new_reasons.take(time.monotonic())
        if may_report:
            self._reported_problem = problem
            settings = self._settings
            state = f"down: {problem}" if problem else "up"
            _log.warning("%s (port %d) is %s", settings.name, settings.port, state)

    def _addresses_changed(self) -> None:
        """Stop announcing lost addresses. New ones are announced once their check has passed."""
        hosts = self._hosts
        # The loopback address is offered only while the machine has no other, so its removal is not reported as a loss.
        lost = [host for host in self._passing if host not in hosts and not wire.is_loopback(host)]
        self._health = {host: self._health.get(host) or _Health() for host in hosts}
        if self._settings.check == "none":
            for health in self._health.values():
                health.record(None, self._settings)
        reason = f"its address {lost[0]} is gone" if lost else f"it has not been checked at {hosts[0]} yet"
        self._conclude(self.problem or reason)
        self._announce()

    # -- announcements

    def _all_tags(self, reported: tuple[str, ...]) -> tuple[str, ...]:
        return tuple(sorted({*self._settings.tags, *reported}))

    @property
    def _has_only_timed_out(self) -> bool:
        """Whether the port is down, but may just be busy."""
        return not self.is_healthy and any(health.has_only_timed_out for health in self._health.values())

    def _describe(self) -> tuple[str, wire.PortDetails]:
        """Return the name of the service, and its details."""
        settings = replace(self._settings, tags=self.tags)
        hosts = self._hosts
        maintenance = wire.maintenance_text(self._offers.machine.maintenance)
        service = settings.service(is_up=self.is_healthy and not maintenance)
        why = maintenance or self._reported_problem
        timed_out = self._has_only_timed_out and not maintenance
        details = wire.PortDetails(
            why=why, failed=self._has_failed, maintenance=bool(maintenance), timed_out=timed_out
        )
        if settings.address:
            return service, details
        passing = [host for host in hosts if host in self._passing] or hosts
        if len(passing) == len(hosts):
            return service, details  # Without a mask, readers use all addresses.
        mask = sum(1 << hosts.index(host) for host in passing)
        return service, replace(details, at=mask)

    def _announce(self) -> None:
        self._announce_in_mesh()
        self._update_listing()

    def _announce_in_mesh(self) -> None:
        """Announce the current state if it has changed, or if a new certificate has withdrawn the service."""
        machine = self._offers.machine
        serving = self._serving
        is_offered = serving is not None and serving.is_offered
        health = self.is_healthy, self._has_only_timed_out, self._reported_problem, self._passing
        state = self._settings, self._reported_tags, *health
        machine_state = machine.version, machine.maintenance
        is_unchanged = (*state, *machine_state) == self._announced and not self._has_failed
        if is_offered and is_unchanged:
            return
        service, details = self._describe()
        if not machine.permissions.allow(Action.OFFER, service):
            self._withdraw()
            return
        machine.describe_port(self, wire.port_key(service), details)
        if serving is not None and is_offered:
            serving.rename(service)
        else:
            self._serving = self._offers.services.serve(service, _reject_call, 1)
            self._serving.start()
        self._announced = *state, *machine_state

    def _withdraw(self) -> None:
        self._offers.machine.forget_port(self)
        if self._serving is not None:
            self._offers.services.provider.withdraw(self._serving)

    # -- mDNS

    def _update_listing(self) -> None:
        self._advertiser.update(self._listing())

    def _listing(self) -> Listing | None:
        """Return what mDNS should announce now."""
        settings = self._settings
        offers = self._offers
        is_offered = self._is_running and self._serving is not None and self._serving.is_offered
        is_up = is_offered and self.is_healthy and not offers.is_closed
        if not (settings.advertise and is_up) or offers.machine.maintenance:
            return None
        interfaces = self._advertised_interfaces()
        if interfaces is None:
            problem = f"it is up at {', '.join(self._passing)}, but at no LAN address of this machine"
            self._advertiser.warn(settings.name, problem)
            return None
        others = (
            other._settings for other in offers.active.values() if other._is_running and other is not self
        )
        has_namesake = any(
            (other.name, other.advertise) == (settings.name, settings.advertise) for other in others
        )
        name = instance_name(settings.name, offers.machine.name, settings.port if has_namesake else None)
        return Listing(name, settings.advertise, settings.port, interfaces, txt_properties(self.tags))

    def _advertised_interfaces(self) -> tuple[str, ...] | None:
        """Return where to advertise, without the addresses at which the port is down; None if none is left."""
        machine = self._offers.machine
        hosts = machine.lan_hosts
        # A new address is assumed to work until its check, so that it does not interrupt the advertisement.
        is_down_somewhere = any(host in self._health and self._health[host].is_down for host in hosts)
        if self._settings.address or is_down_somewhere:
            return tuple(host for host in hosts if host in self._passing) or None
        return machine.pins


class _Health:
    """The state of a port at one address."""

    def __init__(self) -> None:
        self.is_up = False
        self.has_only_timed_out = False
        """Whether the port has been up, and all failures since then were timeouts."""
        self._was_up = False
        self._was_checked = False
        self._streak = 0
        """Consecutive results that contradict the state."""

    @property
    def is_down(self) -> bool:
        """Whether the port has been checked at this address, and is not up."""
        return self._was_checked and not self.is_up

    def record(self, failure: CheckFailed | None, settings: OfferSettings) -> None:
        """Record the result of a check, and change the state if it is confirmed."""
        has_passed = failure is None
        threshold = self._threshold(failure, settings)
        self._was_checked = True
        if failure is not None:
            self.has_only_timed_out = failure.is_timeout and (self.is_up or self.has_only_timed_out)
        if has_passed == self.is_up:
            self._streak = 0
            return
        self._streak += 1
        if self._streak >= threshold:
            self.is_up = has_passed
            self._was_up = True
            self._streak = 0

    def _threshold(self, failure: CheckFailed | None, settings: OfferSettings) -> int:
        """Return how many results in a row must agree to change the state, given the latest result."""
        if not self._was_checked:
            return 1
        if failure is None:
            return settings.check_successes or (_THRESHOLD if self._was_up else 1)
        if settings.check == "listens" and settings.check_failures:
            # A closed port is the only failure that "listens" can find, so `check_failures` must apply to it.
            return settings.check_failures
        if failure.is_conclusive:
            return 1
        # By default, one timeout is enough, because waiting for a second would keep a frozen server in DNS for too
        # long.
        return settings.check_failures or (1 if failure.is_timeout else _THRESHOLD)


async def report_failure(offer: Offer, reason: str) -> None:
    """Announce that the program behind a port has failed, so that readers keep it as lost when this node leaves."""
    await offer.stop_checks()
    offer._health = {}
    offer._has_failed = True
    offer._conclude(reason)
    offer._announce()
    await asyncio.sleep(_FAILURE_NOTICE)


def _reject_call(_call: Call) -> bytes:
    raise ServiceError("this is a port of another program; `covey find` prints its address")
