"""Lists what the manual documents, and describes it as the code has it now.

`python -m tests.architecture.stability.listing` adds what is newly documented to `promised.json`. It never changes or
removes an entry, because that would hide a broken promise.
"""

import ast
import enum
import inspect
import json
import pkgutil
import re
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import click
from docs.option_table import all_options

import covey
from covey.tools import main

DOCS = Path(__file__).parents[3] / "docs"
PROMISED = Path(__file__).with_name("promised.json")
_TABLE_OWNERS = {"liveness.md": "covey.mesh.Peer", "topics.md": "covey.TopicMessage"}
"""The classes of those tables of attributes whose heading names none."""

_DIRECTIVE = re.compile(r"^( *)\.\. (?:auto)?(\w+):: ([\w.]+)(\(\))?\n((?: +:.*\n)*)", re.MULTILINE)
_ATTRIBUTE_TABLE = re.compile(r"^\| attribute (?:of `([\w.]+)` )?\|.*\n((?:\|.*\n)+)", re.MULTILINE)


def documented_names() -> dict[str, bool]:
    """Return every documented name, and whether its arguments are documented too."""
    names = {f"covey.{name}": False for name in covey.__all__}
    for page in sorted(DOCS.glob("api/*.rst")):
        for name, has_arguments in _reference_names(page.read_text("utf-8")):
            names[name] = has_arguments or names.get(name, False)
    for page in sorted(DOCS.glob("*.md")):
        for named_owner, table in _ATTRIBUTE_TABLE.findall(page.read_text("utf-8")):
            owner = named_owner or _TABLE_OWNERS[page.name]
            first_column = " ".join(row.split("|")[1] for row in table.splitlines())
            for attribute in re.findall(r"`(\w+)", first_column):
                names.setdefault(f"{owner}.{attribute}", False)
    return names


def _reference_names(page: str) -> Iterator[tuple[str, bool]]:
    """Yield the names that Sphinx shows. `Class()` hides a constructor that only covey calls."""
    owner = ""
    for indent, kind, name, hides_arguments, options in _DIRECTIVE.findall(page):
        if indent:
            yield f"{owner}.{name}", True
        elif kind == "module":
            for member in pkgutil.resolve_name(name).__all__:
                yield f"{name}.{member}", True
                yield from _members(f"{name}.{member}", options)
        else:
            owner = name
            is_alias = f".. class:: {name}\n" in page
            yield name, not (hides_arguments or is_alias)
            yield from _members(name, options)


def _members(name: str, options: str) -> Iterator[tuple[str, bool]]:
    owner = find(name)
    if not inspect.isclass(owner):
        return
    members = _attributes_in_docstring(owner)
    if listed := re.search(r":members: (.+)", options):
        members += listed[1].split(", ")
    elif ":members:" in options:
        members += [*vars(owner), *inspect.get_annotations(owner)]
    for member in members:
        if not member.startswith("_"):
            yield f"{name}.{member}", True


def _attributes_in_docstring(owner: type) -> list[str]:
    text = inspect.cleandoc(owner.__doc__ or "")
    if section := re.search(r"^Attributes:\n((?: .*\n?)+)", text, re.MULTILINE):
        return re.findall(r"^ {4}(\w+):", section[1], re.MULTILINE)
    return re.findall(r"`(\w+)`", text.partition("Attributes: ")[2])


def find(name: str) -> object:
    """Return what a dotted name refers to, or None for an attribute that only instances have."""
    parent, _, member = name.rpartition(".")
    owner = pkgutil.resolve_name(parent)
    if inspect.isclass(owner) and not hasattr(owner, member) and member in _instance_attributes(owner):
        return None
    return getattr(owner, member)


@cache
def _instance_attributes(owner: type) -> set[str]:
    names = set()
    for base in owner.__mro__:
        if base.__module__.startswith("covey"):
            names.update(inspect.get_annotations(base))
            for function in filter(inspect.isfunction, vars(base).values()):
                if function.__name__ == "__init__":
                    names.update(function.__code__.co_names)
    return names


def signature(value: object) -> inspect.Signature | None:
    """Return a signature without annotations. A default that is not a literal becomes `...`."""
    if not callable(value) or isinstance(value, enum.EnumType):
        return None
    try:
        parameters = list(inspect.signature(value).parameters.values())
    except ValueError:  # An exception that inherits a built-in constructor has none.
        return None
    if parameters and parameters[0].name == "self":
        del parameters[0]
    return inspect.Signature(
        [one.replace(annotation=one.empty, default=_literal(one.default)) for one in parameters]
    )


def _literal(default: object) -> object:
    if default is inspect.Parameter.empty:
        return default
    if isinstance(default, enum.Enum):
        default = default.value
    try:
        return ast.literal_eval(repr(default))
    except SyntaxError, ValueError:
        return ...


def names() -> dict[str, str]:
    """Return the documented names, each with its signature or an empty string."""
    signatures = {
        name: signature(find(name)) if has_arguments else None
        for name, has_arguments in documented_names().items()
    }
    return {name: str(one or "").replace("Ellipsis", "...") for name, one in signatures.items()}


def error_bases() -> dict[str, str]:
    """Return the classes by which a program can catch each error."""
    errors = {name: find(name) for name in documented_names()}
    return {
        name: " ".join(base.__name__ for base in error.__mro__[1:-3] if not base.__name__.startswith("_"))
        for name, error in errors.items()
        if inspect.isclass(error) and issubclass(error, Exception) and name.count(".") > 1
    }


def socket_options() -> dict[str, str]:
    """Return the default of each option. One that not all sockets have is listed for each of its types."""
    return {
        f"{kind}.{option.name}": repr(option.default)
        for option, kinds in all_options()
        for kind in kinds or ["Socket"]
    }


def commands() -> dict[str, str]:
    """Return every command with its options, each followed by its default if it has one."""
    (root,) = (value for value in vars(main).values() if isinstance(value, click.Group))
    return dict(_commands(root, "covey"))


def _commands(command: click.Command, line: str) -> Iterator[tuple[str, str]]:
    words = []
    for option in command.params:
        if isinstance(option, click.Option):
            has_default = type(option.default) in (int, float, str) or option.default is True
            default = f"={option.default}".replace(" ", "_") if has_default else ""
            words += [f"{name}{default}" for name in (*option.opts, *option.secondary_opts)]
    yield line, " ".join(sorted(words))
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            yield from _commands(command.get_command(context, name), f"{line} {name}")


def with_new_entries(promised: dict[str, dict[str, str]]) -> dict[str, dict[str, str]]:
    """Return the promises, and everything that has been documented since."""
    merged = {
        "names": names() | promised["names"],
        "error bases": error_bases() | promised["error bases"],
        "socket options": socket_options() | promised["socket options"],
        "commands": commands() | promised["commands"],
    }
    for name, now in names().items():
        if not differences(merged["names"][name], signature(find(name))):
            merged["names"][name] = now
    for line, options in commands().items():
        merged["commands"][line] = " ".join(sorted({*options.split(), *merged["commands"][line].split()}))
    return merged


def differences(promised: str, now: inspect.Signature | None) -> list[str]:
    """Return why calls that were written for the promised signature might fail or do something else."""
    if not promised:
        return []
    if now is None:
        return ["it cannot be called"]
    before = signature(eval(f"lambda {promised[1:-1]}: None"))
    found = []
    for place, old in enumerate(before.parameters.values()):
        if old.kind in (old.VAR_POSITIONAL, old.VAR_KEYWORD):
            if old.kind not in [one.kind for one in now.parameters.values()]:
                found.append(f"{old} is gone")
            continue
        new = now.parameters.get(old.name)
        if new is None:
            found.append(f"{old.name} is gone")
        elif new.kind not in (old.kind, old.POSITIONAL_OR_KEYWORD):
            found.append(f"{old.name} is now {new.kind.description}")
        elif old.kind != old.KEYWORD_ONLY and list(now.parameters).index(old.name) != place:
            found.append(f"{old.name} has moved")
        elif old.default is not old.empty and new.default != old.default:
            found.append(f"{old} is now {new}")
    for new in now.parameters.values():
        is_required = new.default is new.empty and new.kind not in (new.VAR_POSITIONAL, new.VAR_KEYWORD)
        if is_required and new.name not in before.parameters:
            found.append(f"{new.name} is new and required")
    return found


if __name__ == "__main__":
    entries = with_new_entries(json.loads(PROMISED.read_text("utf-8")))
    PROMISED.write_text(json.dumps(entries, indent=1, sort_keys=True) + "\n", "utf-8")
