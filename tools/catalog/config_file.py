"""Reads the agent's TOML file. Every error names its line."""

from __future__ import annotations

import re
import tomllib
from bisect import bisect_left
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from typing import Any, Final

import msgspec

from covey.errors import OptionError, PermissionDenied, UsageError
from covey.mesh.catalog.instance import checked_tags
from covey.mesh.catalog.offer import OfferSettings, offer_settings, require_permission
from covey.mesh.catalog.wire import PREFIX
from covey.mesh.config import checked_service
from covey.security.trust.permissions import UNRESTRICTED, Permissions
from covey.tools.input import as_utf_8, found_program
from covey.values import Value

Path = tuple[str | int, ...]
"""The keys and indexes that lead to a value."""
MAX_FILE_SIZE = 1 << 20
_SECTIONS: Final = {"tags": tuple[str, ...], "offer": dict[str, Any], "serve": dict[str, Any]}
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
_EXAMPLES: Final = {
    "port": "port = 5432",
    "tags": 'tags = ["role=primary"]',
    "check_tags": 'check_tags = ["role"]',
    "check_interval": "check_interval = 10, in seconds",
    "check_timeout": "check_timeout = 2.5, in seconds",
    "check_failures": "check_failures = 3",
    "check_successes": "check_successes = 3",
    "advertise": 'advertise = "_http._tcp"',
}
_LOOKALIKES = re.compile("[\u00a0\u2018\u2019\u201c-\u201e]")
"""No-break spaces and typographic quotes, which come from copying out of documents."""
_POSITION = re.compile(r" \(at (?:line (\d+), column \d+|end of document)\)$")


class ConfigError(UsageError):
    """An invalid configuration file."""

    def __init__(self, file: str, line: int, reason: str) -> None:
        super().__init__(f"{file}, line {line}: {reason}")
        self.line = line


class AgentConfig(Value):
    """An agent's configuration: its tags, ports and services."""

    tags: tuple[str, ...] = ()
    offers: tuple[OfferSettings, ...] = ()
    programs: Mapping[str, tuple[str, ...]] = msgspec.field(default_factory=dict)
    """The program that answers each service."""


class _Invalid(Exception):
    """An error at a key whose line is not known yet."""

    def __init__(self, path: Path, reason: str) -> None:
        super().__init__(f"{'.'.join(key for key in path if isinstance(key, str))}: {reason}")
        self.path = path


def parse_config(file: str, data: bytes, permissions: Permissions = UNRESTRICTED) -> AgentConfig:
    """Parse the contents of a configuration file. This blocks while it looks up the programs.

    Raises:
        ConfigError: it is invalid, names a missing program, or needs more than these permissions.
    """
    if len(data) > MAX_FILE_SIZE:
        raise ConfigError(file, 1, f"the file has more than {MAX_FILE_SIZE} bytes")
    data = as_utf_8(data)
    try:
        text = data.decode()
        return _config(tomllib.loads(text), permissions)
    except UnicodeDecodeError as error:
        raise ConfigError(file, data.count(b"\n", 0, error.start) + 1, "save the file as UTF-8") from None
    except tomllib.TOMLDecodeError as error:
        position = _POSITION.search(str(error))
        last_line = text.rstrip().count("\n") + 1
        line = int(position[1]) if position and position[1] else last_line
        reason = _POSITION.sub("", str(error))
        if _LOOKALIKES.search("".join(text.split("\n")[line - 1 : line])):
            reason += "; replace its typographic quotes or no-break spaces with plain ones"
        elif twice := re.match(r"Cannot declare \('offer', '([a-z0-9-]+)'\) twice", reason):
            reason += f"; for several ports, write [[offer.{twice[1]}]] for each"
        raise ConfigError(file, line, reason) from None
    except RecursionError:
        raise ConfigError(file, 1, "its values are nested too deeply") from None
    except _Invalid as error:
        raise ConfigError(file, _line_of(error.path, text.split("\n")), str(error)) from None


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
    programs = {}
    for name, program in sections.get("serve", {}).items():
        with _at("serve", name, example=f'{name} = ["uptime", "-p"]'):
            if name.startswith(PREFIX):
                raise OptionError("name", "this name is reserved for ports; write [offer.NAME] instead")
            require_permission(permissions, checked_service(name))
            programs[name] = found_program(msgspec.convert(program, tuple[str, ...]))
    return AgentConfig(tags, offers, programs)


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
            raise _Invalid((*path, key), f"unknown key; the keys here are {', '.join(types)}")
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


def _line_of(path: Path, lines: Sequence[str]) -> int:
    """Return the line that defines a key. tomllib keeps no positions, so this bisects the file."""

    def is_defined_by(count: int) -> bool:
        for end in range(count, len(lines) + 1):  # A value may continue on the next lines.
            with suppress(tomllib.TOMLDecodeError):
                return _has(tomllib.loads("\n".join(lines[:end])), path)
        return True

    return bisect_left(range(len(lines)), True, key=is_defined_by)


def _has(table: object, path: Path) -> bool:
    if not path:
        return True
    if isinstance(key := path[0], int):
        return isinstance(table, list) and key < len(table) and _has(table[key], path[1:])
    return isinstance(table, dict) and key in table and _has(table[key], path[1:])
