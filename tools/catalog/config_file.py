"""Reads the agent's TOML file."""

import os
import tomllib
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import PurePath
from typing import Annotated, Any, Final

import msgspec

from covey.errors import OptionError, PermissionDenied, UsageError
from covey.files.wire import checked_inbox, inbox_service, relay_service
from covey.mesh.catalog.instance import checked_tags
from covey.mesh.catalog.offer import OfferSettings, offer_settings, require_permission
from covey.mesh.catalog.wire import MAX_REASON, PREFIX, printable_reason
from covey.mesh.config import checked_service
from covey.security.trust.permissions import UNRESTRICTED, Permissions
from covey.tools.input import found_program
from covey.util.values import Value

Path = tuple[str | int, ...]
"""The keys and indexes that lead to a value."""
MAX_FILE_SIZE = 1 << 20
_DEFAULT_LIMIT = 16
"""The calls of a service that run at once, as for `covey serve`."""
_SECTIONS: Final = {
    "tags": tuple[str, ...],
    "maintenance": str,
    "offer": dict[str, Any],
    "serve": dict[str, Any],
    "receive": dict[str, Any],
}
_TOP_KEYS = ("tags", "maintenance")
_OFFER_KEYS: Final = {
    "port": int,
    "tags": tuple[str, ...],
    "address": str,
    "check": str | tuple[str, ...],
    "check_tags": tuple[str, ...],
    "check_interval": float,
    "check_timeout": float,
    "check_failures": int,
    "check_successes": int,
    "advertise": str,
}
_SERVICE_KEYS: Final = {"command": tuple[str, ...], "limit": Annotated[int, msgspec.Meta(ge=1)]}
_EXAMPLES: Final = {
    "command": 'command = ["uptime", "-p"]',
    "limit": "limit = 1",
    "port": "port = 5432",
    "tags": 'tags = ["role=primary"]',
    "check_tags": 'check_tags = ["role"]',
    "check_interval": "check_interval = 10, in seconds",
    "check_timeout": "check_timeout = 2.5, in seconds",
    "check_failures": "check_failures = 3",
    "check_successes": "check_successes = 3",
    "advertise": 'advertise = "_http._tcp"',
    "maintenance": 'maintenance = "new disk"',
}
_NOT_UTF_8 = "the file is not encoded in UTF-8; save it as UTF-8"
_MISPLACED = "this line belongs above the first [table] of the file"


class ConfigError(UsageError):
    """An invalid configuration file."""

    def __init__(self, file: str, reason: str) -> None:
        super().__init__(f"{file}: {reason}")


class ServiceSettings(Value):
    """A service that a program answers."""

    command: tuple[str, ...]
    limit: int = _DEFAULT_LIMIT


class AgentConfig(Value):
    """An agent's configuration: its tags, ports and services."""

    tags: tuple[str, ...] = ()
    offers: tuple[OfferSettings, ...] = ()
    services: Mapping[str, ServiceSettings] = msgspec.field(default_factory=dict)
    maintenance: str = ""
    """Why the ports and services are withdrawn; empty if they are not."""
    inboxes: Mapping[str, str] = msgspec.field(default_factory=dict)
    """The folder of each inbox for `covey send`."""


class _Invalid(Exception):
    """An error at a key."""

    def __init__(self, path: Path, reason: str) -> None:
        keys = "".join(f".{key}" if isinstance(key, str) else f" (table {key + 1})" for key in path)
        super().__init__(f"{keys.removeprefix('.')}: {reason}")


def parse_config(file: str, data: bytes, permissions: Permissions = UNRESTRICTED) -> AgentConfig:
    """Parse the contents of a configuration file. This blocks while it looks up the programs.

    Raises:
        ConfigError: it is invalid, names a missing program, or needs more than these permissions.
    """
    if len(data) > MAX_FILE_SIZE:
        raise ConfigError(file, f"the file has more than {MAX_FILE_SIZE} bytes")
    if b"\0" in data:  # UTF-16 without a byte order mark can pass for UTF-8.
        raise ConfigError(file, _NOT_UTF_8)
    try:
        return _config(tomllib.loads(data.decode("utf-8-sig")), permissions)
    except UnicodeDecodeError:
        raise ConfigError(file, _NOT_UTF_8) from None
    except tomllib.TOMLDecodeError as error:
        example = "a port is offered by [offer.NAME], and below it port = NUMBER"
        raise ConfigError(file, f"the file is not valid TOML: {error}; {example}") from None
    except RecursionError:
        raise ConfigError(file, "its values are nested too deeply") from None
    except _Invalid as error:
        raise ConfigError(file, str(error)) from None


def _config(document: Mapping[str, Any], permissions: Permissions) -> AgentConfig:
    sections = _typed((), document, _SECTIONS)
    with _at("tags"):
        tags = checked_tags(sections.get("tags", ()))
        require_permission(permissions, tags=tags)
    offers = tuple(
        offer
        for name, tables in sections.get("offer", {}).items()
        for offer in _offers(name, tables, permissions)
    )
    services = _services(sections.get("serve", {}), permissions)
    inboxes = {
        name: _inbox(name, folder, permissions) for name, folder in sections.get("receive", {}).items()
    }
    return AgentConfig(tags, offers, services, _maintenance(sections.get("maintenance", "")), inboxes)


def _services(section: Mapping[str, Any], permissions: Permissions) -> dict[str, ServiceSettings]:
    """Return the services of `[serve]`. A `limit` among them applies to each that has none of its own."""
    entries = dict(section)
    shared = {}
    if not isinstance(entries.get("limit", []), list | dict):
        shared = _typed(("serve",), {"limit": entries.pop("limit")}, _SERVICE_KEYS)
    return {name: _service(name, entry, shared, permissions) for name, entry in entries.items()}


def _service(
    name: str, entry: object, shared: Mapping[str, Any], permissions: Permissions
) -> ServiceSettings:
    with _at("serve", name, example=f'{name} = ["uptime", "-p"]'):
        if not isinstance(entry, list | dict) and (advice := _misplacement(name)):
            raise OptionError("name", advice)
        if name.startswith(PREFIX):
            raise OptionError("name", "this name is reserved for ports; write [offer.NAME] instead")
        require_permission(permissions, checked_service(name))
        if isinstance(entry, dict):
            values = _typed(("serve", name), entry, _SERVICE_KEYS)
        else:
            values = {"command": msgspec.convert(entry, tuple[str, ...])}
        if "command" not in values:
            raise OptionError("name", f"needs a program, such as {_EXAMPLES['command']}")
        values["command"] = found_program(values["command"])
    return ServiceSettings(**{**shared, **values})


def _inbox(name: str, folder: object, permissions: Permissions) -> str:
    with _at("receive", name, example=f'{name} = "/srv/{name}"'):
        is_path = isinstance(folder, str) and os.path.isabs(folder) and "\0" not in folder
        # The text of these two keys may begin with a slash, and must not silently become an inbox.
        may_be_misplaced = not is_path or name in ("maintenance", "check")
        if may_be_misplaced and (advice := _misplacement(name)):
            raise OptionError("name", advice)
        if isinstance(folder, list | dict):
            raise OptionError(
                "name", "an inbox takes the path of one folder; a service belongs below [serve]"
            )
        path = msgspec.convert(folder, str)
        if not is_path:
            raise OptionError("name", "needs the absolute path of a folder")
        require_permission(permissions, inbox_service(checked_inbox(name)))
        require_permission(permissions, relay_service(name))
    return path


def _misplacement(key: str) -> str:
    """Return where a key belongs that has slipped below the wrong table; empty if it has no other meaning."""
    if key in _TOP_KEYS:
        return _MISPLACED
    if key in _OFFER_KEYS:
        return "this line belongs below an [offer.NAME]"
    return "this line belongs below [serve.NAME]" if key in _SERVICE_KEYS else ""


def check_inboxes(file: str, config: AgentConfig) -> None:
    """Raise ConfigError if a file is in the place of an inbox's folder. This blocks for as long as a disk hangs."""
    for name, folder in config.inboxes.items():
        path = PurePath(folder)
        existing = next((place for place in (path, *path.parents) if os.path.exists(place)), None)
        if existing is not None and not os.path.isdir(existing):
            raise ConfigError(file, f"receive.{name}: {existing} is a file, but an inbox needs a folder")


def _maintenance(text: str) -> str:
    """Return the reason for maintenance. An empty one, as a template leaves it, means that there is none."""
    reason = text.strip()
    if len(reason.splitlines()) > 1 or len(reason) > MAX_REASON:
        advice = f"give a reason in one line of up to {MAX_REASON} characters, or remove this line"
        raise _Invalid(("maintenance",), advice)
    return printable_reason(reason)


def _offers(name: str, tables: object, permissions: Permissions) -> list[OfferSettings]:
    """Return the offer of a table, or the offers of an array of tables."""
    if not isinstance(tables, list):
        return [_offer(name, ("offer", name), tables, permissions)]
    offers: dict[object, OfferSettings] = {}
    for index, table in enumerate(tables):
        offer = _offer(name, ("offer", name, index), table, permissions)
        if offers.setdefault(offer.key, offer) is not offer:
            raise _Invalid(("offer", name, index), f"port {offer.port} is listed twice")
    return list(offers.values())


def _offer(name: str, path: Path, table: object, permissions: Permissions) -> OfferSettings:
    if not isinstance(table, dict):
        raise _Invalid(path, f"must be a table: write [offer.{name}], and below it port = NUMBER")
    if isinstance(table.get("port"), list):
        raise _Invalid(
            (*path, "port"), f"takes one number; for several ports, write [[offer.{name}]] for each"
        )
    values = _typed(path, table, _OFFER_KEYS)
    if "port" not in values:
        raise _Invalid(path, "needs a port, such as port = 5432")
    if isinstance(values.get("check"), tuple):
        with _at(*path, "check"):
            values["check"] = found_program(values["check"])
    try:
        settings = offer_settings(name, **values)
    except OptionError as error:
        raise _Invalid((*path, error.name) if error.name in values else path, error.reason) from None
    with _at(*path, "tags"):
        require_permission(permissions, tags=settings.tags)
    with _at(*path):
        require_permission(permissions, settings.service(is_up=True))
    return settings


def _typed(path: Path, table: Mapping[str, Any], types: Mapping[str, Any]) -> dict[str, Any]:
    """Return the values of a table, each converted to the type that its key expects."""
    values = {}
    for key, value in table.items():
        if key not in types:
            advice = _MISPLACED if key in _TOP_KEYS else f"the keys here are {', '.join(types)}"
            raise _Invalid((*path, key), f"unknown key; {advice}")
        with _at(*path, key, example=_EXAMPLES.get(key, "")):
            values[key] = msgspec.convert(value, types[key])
    return values


@contextmanager
def _at(*path: str | int, example: str = "") -> Iterator[None]:
    try:
        yield
    except OptionError as error:
        raise _Invalid(path, error.reason) from None
    except msgspec.ValidationError as error:
        raise _Invalid(path, f"{error}; write it like {example}" if example else str(error)) from None
    except PermissionDenied as error:
        raise _Invalid(path, str(error)) from None
