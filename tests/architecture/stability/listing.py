"""Lists the public API and command line: `python -m tests.architecture.stability.listing > FILE`.

Functions, classes and methods are listed with their arguments as [name, kind, is required], commands with
their options.
"""

from __future__ import annotations

import dataclasses
import enum
import importlib
import inspect
import json
from typing import Any

import click

MODULES = {
    "covey": "",
    "covey.errors": "",
    "covey.mesh": "",
    "covey.discovery.beacon": "BeaconService BeaconSettings",
    "covey.discovery.etcd": "EtcdStore",
    "covey.discovery.mdns": (
        "Advertisement Browser Service ServiceEvent ServiceEventKind advertise browse service_types"
    ),
}
"""Modules that users import from, and the names that the documentation mentions; empty for all."""

Arguments = list[tuple[str, str, bool]]


def arguments(what: Any) -> Arguments | None:
    """Return the parameters of a callable, or None if it has no signature."""
    if isinstance(what, enum.EnumType):  # Its signature depends on the version of Python.
        return None
    if dataclasses.is_dataclass(what):
        missing = dataclasses.MISSING
        return [
            (
                field.name,
                "POSITIONAL_OR_KEYWORD",
                field.default is missing and field.default_factory is missing,
            )
            for field in dataclasses.fields(what)
        ]
    try:
        parameters = inspect.signature(what).parameters.values()
    except (TypeError, ValueError):
        return None
    return [
        (parameter.name, parameter.kind.name, parameter.default is parameter.empty)
        for parameter in parameters
    ]


def api() -> dict[str, dict[str, Arguments | None]]:
    """Return the members of every public name, and its own arguments as the member ""."""
    found = {}
    for module_name, names in MODULES.items():
        module = importlib.import_module(module_name)
        for name in names.split() or module.__all__:
            value = getattr(module, name)
            members = found[f"{module_name}.{name}"] = {"": arguments(value) if callable(value) else None}
            for member in set(dir(value)) - set(dir(Exception)) if inspect.isclass(value) else ():
                if not member.startswith("_"):
                    method = inspect.getattr_static(value, member)
                    method = getattr(method, "__func__", method)
                    members[member] = arguments(method) if inspect.isfunction(method) else None
    return found


def commands() -> dict[str, list[str]]:
    """Return every command line, such as `covey keys new`, with its options."""
    tools = vars(importlib.import_module("covey.tools.main"))
    (root,) = (value for value in tools.values() if isinstance(value, click.Group))
    found: dict[str, list[str]] = {}

    def visit(command: click.Command, line: str) -> None:
        options = (option for option in command.params if isinstance(option, click.Option))
        found[line] = sorted(name for option in options for name in (*option.opts, *option.secondary_opts))
        if isinstance(command, click.Group):
            context = click.Context(command)
            for name in command.list_commands(context):
                inner = command.get_command(context, name)
                assert inner is not None
                visit(inner, f"{line} {name}")

    visit(root, "covey")
    return found


if __name__ == "__main__":
    for line in (*sorted(api().items()), *sorted(commands().items())):
        print(json.dumps(line, sort_keys=True))
