"""Generates the table of socket options: `python -m docs.option_table > docs/sockets/options.md`."""

import sys
from typing import Any

import covey.messaging as patterns
from covey.messaging.socket import Socket
from covey.messaging.socket_options import SocketOptions
from covey.options import Option

_HEAD = """# Socket options

Generated from the declarations by `python -m docs.option_table`; do not edit.

Options are keyword arguments of every socket type and attributes of every socket, under ZeroMQ's names in
lower case and in ZeroMQ's units. Set them before `bind` and `connect`; `sndhwm`, `rcvhwm`, `linger` and
the options of ROUTER, REQ and XPUB may change later. An unknown name or an invalid value raises `OptionError`,
which suggests the nearest valid name, or what replaces an option of libzmq that covey lacks, such as `rcvtimeo`.
"""


def socket_types() -> list[type[Socket]]:
    """Return the public socket classes, ordered by name."""
    classes = [getattr(patterns, name) for name in dir(patterns)]
    return [kind for kind in classes if issubclass(kind, Socket) and kind is not Socket]


def all_options() -> list[tuple[Option[Any], list[str]]]:
    """Return every declaration with the socket types that have it; the list is empty for options of all types."""
    common = {option.name for option in SocketOptions.declared_options()}
    found: dict[str, tuple[Option[Any], list[str]]] = {}
    for kind in socket_types():
        for option in kind.declared_options():
            _, types = found.setdefault(option.name, (option, []))
            if option.name not in common:
                types.append(kind.__name__)
    return [found[name] for name in sorted(found)]


def _row(option: Option[Any], types: list[str]) -> str:
    default = option.default if option.default not in ("", b"", {}) else "empty"
    kind = type(option.default).__name__
    cells = (
        f"`{option.name}`",
        kind,
        f"{default} {option.unit}".strip(),
        ", ".join(sorted(types)) or "all",
        option.doc,
    )
    return "| " + " | ".join(cells) + " |"


def render() -> str:
    """Return the page in Markdown."""
    lines = [
        _HEAD,
        "| option | type | default | sockets | meaning |",
        "| --- | --- | --- | --- | --- |",
        *[_row(option, types) for option, types in all_options()],
        "",
    ]
    return "\n".join(lines)


if __name__ == "__main__":
    sys.stdout.write(render())
