"""Keeps an agent's tags, ports and services in sync with its command line and configuration file."""

import asyncio
from collections.abc import Awaitable, Callable, Collection
from contextlib import suppress
from typing import Self

from msgspec.structs import replace

from covey.errors import CoveyError, OptionError, ResourceError, as_resource_error
from covey.mesh.catalog.offer import Offer, OfferSettings
from covey.mesh.catalog.wire import maintenance_text
from covey.mesh.headers import MAX_GROUPS
from covey.mesh.node import Node
from covey.mesh.services import DEFAULT_DRAIN
from covey.mesh.services.messages import MAX_SERVICES
from covey.mesh.services.server import Call, Serving
from covey.security.trust.permissions import UNRESTRICTED, Action, Permissions
from covey.system.file_watch import FileWatch
from covey.system.threads import to_thread
from covey.tools.nodes import inspector_of
from covey.util.logs import get_logger
from covey.util.unexpected import keep_running, stop_task

from .config_file import MAX_FILE_SIZE, AgentConfig, ServiceSettings, check_inboxes, parse_config
from .inboxes import Inboxes

_log = get_logger(__name__)
POLL_INTERVAL = 0.5
"""Seconds between looks at the file, and for which a change must last, as an editor may still be writing."""
_FIRST_CHECK_WAIT = 2.0
"""Seconds for which a start or a reload waits for the first check of a port. That outlasts the default timeout."""


class Configured:
    """Applies the configuration inside its `async with`. When the file changes, only the differences are applied.

    Args:
        fixed: the command line, which takes precedence if the file offers the same port.
        file: the path of the file, or None.
        answer: runs a program for a call, and returns its output.
        drain: seconds for which running calls may finish when their service is withdrawn.
    """

    def __init__(
        self,
        node: Node,
        fixed: AgentConfig,
        file: str | None,
        answer: Callable[[tuple[str, ...], Call], Awaitable[bytes]],
        *,
        interval: float = POLL_INTERVAL,
        drain: float = DEFAULT_DRAIN,
    ) -> None:
        self._node = node
        self._fixed = fixed
        self._file = file
        self._answer = answer
        self._interval = interval
        self._drain = drain
        self._applied = AgentConfig()
        self._offers: dict[tuple[str, str, int], Offer] = {}
        self._servings: dict[str, Serving] = {}
        self._services: dict[str, ServiceSettings] = {}
        self._inboxes = Inboxes(node)
        self._task: asyncio.Task[None] | None = None
        self._is_reload_requested = False
        self._watch = FileWatch([] if file is None else [file], interval, settle_time=interval)

    async def __aenter__(self) -> Self:
        """Apply the configuration.

        Raises:
            ConfigError: the file is invalid.
            ResourceError: it cannot be read.
            PermissionDenied: the node's certificate does not permit what the command line asks for.
        """
        if (file := self._file) is None:
            await self._apply(AgentConfig())
            content = b""
        else:
            content = await to_thread(_read, file)
            await self._load(file, content)
        if file is not None or self._node.certificate_of() is not None:
            watching = keep_running("the configuration", lambda: self._follow(content))
            self._task = asyncio.create_task(watching, name="the configuration")
        return self

    async def __aexit__(self, *_: object) -> None:
        """Stop watching the file, and close the inboxes. The offers end with the node, in one step."""
        if self._task is not None:
            await stop_task(self._task)
        await self._inboxes.apply({})

    async def drain(self) -> None:
        """Withdraw the services ahead of the node, and let their running calls finish."""
        await self.__aexit__()  # A reload would offer them again.
        await asyncio.gather(*(serving.__aexit__() for serving in self._servings.values()))

    def request_reload(self) -> None:
        """Apply the file again soon, even if it has not changed."""
        self._is_reload_requested = True
        self._watch.report_again()

    async def _follow(self, content: bytes) -> None:
        handled: bytes | str = content
        problem = ""
        has_certificate = self._node.certificate_of() is not None
        with self._watch:
            await self._watch.wait()
            self._watch.report_again()  # The first report does not wait for a file that is being written.
            while True:
                has_changed = await self._watch.wait(self._interval if has_certificate else None)
                await self._restore()
                if not has_changed or (file := self._file) is None:
                    continue
                try:
                    current: bytes | str = await to_thread(_read, file)
                except ResourceError as error:
                    current = str(error)
                is_new = current != handled or self._is_reload_requested
                if is_new or problem:
                    handled = current
                    self._is_reload_requested = False
                    problem = await self._reload(file, current, "" if is_new else problem)
                if (
                    problem
                ):  # The file becomes valid when a program is installed, or a certificate permits more.
                    self._watch.report_again()

    async def _reload(self, file: str, content: bytes | str, known_problem: str) -> str:
        """Apply new content, or return why the file could not be loaded. A known problem is not logged again."""
        if isinstance(content, bytes):
            try:
                await self._load(file, content)
            except CoveyError as error:
                content = str(error)
            else:
                _log.warning("%s was reloaded", file)
                return ""
        if content != known_problem:
            _log.warning("%s; the previous configuration stays in effect", content)
        return content

    @property
    def _permissions(self) -> Permissions:
        certificate = self._node.certificate_of()
        return UNRESTRICTED if certificate is None else certificate.permissions

    async def _load(self, file: str, content: bytes) -> None:
        await self._apply(await to_thread(parse_config, file, content, self._permissions))

    async def _restore(self) -> None:
        """Bring back the tags and services that a certificate had withdrawn, once a new one permits them."""
        node = self._node
        permissions = self._permissions
        if node.certificate_of() is None:
            return
        with suppress(CoveyError):  # The certificate has expired, or the reload has reported the error.
            for tag in filter(permissions.may_shout_to, set(self._applied.tags) - node.groups):
                await node.join(tag)
            self._start_services()

    def _start_services(self) -> None:
        """Offer the services that are not offered yet, as far as maintenance and the certificate allow."""
        if self._applied.maintenance:
            return
        permissions = self._permissions
        for name, settings in self._services.items():
            if not permissions.allow(Action.OFFER, name):
                continue
            if name not in self._servings:
                self._servings[name] = self._node.serve(
                    name, self._handle, limit=settings.limit, drain=self._drain
                )
            self._servings[name]._set_limit(settings.limit)
            if not self._servings[name].is_offered:
                self._servings[name].start()

    async def _apply(self, config: AgentConfig) -> None:
        node = self._node
        offered = [serving for serving in self._servings.values() if serving.is_offered]
        others = len(node.own_services) - len(self._offers) - len(offered)
        config = _combined(self._fixed, config, others)
        # Ports leave first and return last, so that neither a long drain nor a removed port reaches a client.
        if config.maintenance:
            self._set_maintenance(config.maintenance)
            # The agent keeps running, so there is no reason to cancel a long call, or to wait for it.
            for serving in offered:
                serving.pause()
        for tag in config.tags:
            await node.join(tag)
        for tag in set(self._applied.tags) - set(config.tags):
            await node.leave(tag)
        self._applied = config
        self._services |= config.services  # A service that is removed needs its program until it is drained.
        removed = [self._servings.pop(name) for name in self._servings.keys() - config.services.keys()]
        await asyncio.gather(*(serving.__aexit__() for serving in removed))
        self._services = dict(config.services)
        await self._apply_offers({settings.key: settings for settings in config.offers})
        self._start_services()
        await self._inboxes.apply({} if config.maintenance else config.inboxes)
        self._set_maintenance(config.maintenance)

    def _set_maintenance(self, reason: str) -> None:
        machine = inspector_of(self._node).own_machine()
        if reason != machine.maintenance:
            machine.set_maintenance(reason)
            _log.warning("this agent is %s", maintenance_text(reason) or "back from maintenance")

    async def _apply_offers(self, wanted: dict[tuple[str, str, int], OfferSettings]) -> None:
        added = [settings for key, settings in wanted.items() if key not in self._offers]
        # A port that moves is withdrawn after its successor is offered, so that its name is never empty.
        has_room = len(self._node.own_services) + len(added) <= MAX_SERVICES
        moving = {settings.name for settings in added if has_room}
        await self._remove([key for key in self._offers if key not in wanted and key[0] not in moving])
        for key in self._offers.keys() & wanted.keys():
            self._offers[key].reconfigure(wanted[key])
        await asyncio.gather(*map(self._add, added))
        await self._remove(self._offers.keys() - wanted.keys())

    async def _add(self, settings: OfferSettings) -> None:
        offer = self._node.offer(**settings.arguments())
        await offer._enter(_FIRST_CHECK_WAIT)
        self._offers[settings.key] = offer

    async def _remove(self, keys: Collection[tuple[str, str, int]]) -> None:
        await asyncio.gather(*(self._offers.pop(key).__aexit__() for key in keys))

    async def _handle(self, call: Call) -> bytes:
        return await self._answer(self._services[call.service].command, call)


def check_config(fixed: AgentConfig, file: str) -> None:
    """Validate a file as an agent would at its start, except against a certificate. Look at its inboxes, too.

    Raises:
        ConfigError: the file is invalid.
        OptionError: with the command line, it exceeds the limits of a node.
        ResourceError: it cannot be read.
    """
    check_inboxes(file, _combined(fixed, parse_config(file, _read(file))))


def _combined(fixed: AgentConfig, config: AgentConfig, other_services: int = 0) -> AgentConfig:
    """Merge the command line and the file. Raises OptionError if they exceed the limits of a node."""
    tags = {*fixed.tags, *config.tags}
    offers = {settings.key: settings for settings in (*config.offers, *fixed.offers)}
    if other_services + len(offers) + len(config.services) > MAX_SERVICES or len(tags) > MAX_GROUPS:
        limits = f"{MAX_SERVICES} ports and services, and {MAX_GROUPS} tags"
        raise OptionError("config", f"an agent can have at most {limits}")
    return replace(config, tags=tuple(sorted(tags)), offers=tuple(offers.values()))


def _read(file: str) -> bytes:
    with as_resource_error(file), open(file, "rb") as stream:
        return stream.read(MAX_FILE_SIZE + 1)
