"""Options shared by several commands."""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any, Final

import click

from covey.errors import OptionError
from covey.mesh.config import DEFAULT_MESH
from covey.mesh.environment import ETCD_VARIABLES, VARIABLES, MeshOptions, read_options
from covey.mesh.port_range import DEFAULT_PORTS
from covey.mesh.trust.choice import MODES
from covey.system.shell import shell_command

from .passphrases import Passphrases, passphrase_options

__all__ = [
    "DEFAULT_MESH",
    "MeshCommand",
    "MeshOptions",
    "interface_option",
    "json_option",
    "mesh_argument",
    "mesh_options",
    "wait_option",
]

_SECTIONS: Final = {
    "Mesh": ("mesh", "interfaces", "name", "multicast", "ports"),
    "Security": (
        "mode",
        "secret_file",
        "pinned",
        "keys",
        "authority",
        "passphrase_file",
        "passphrase_fd",
    ),
    "Discovery": ("discover", "seeds", "gossip_bind", "gossip_connect", "relay", "etcd"),
}
"""The options that `mesh_options` adds, grouped by their heading in the help."""
Command = Callable[..., Any]


class MeshCommand(click.Command):
    """A command with `mesh_options`: its help lists its own options first, then the shared ones."""

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the options under headings."""
        shared = {name: title for title, names in _SECTIONS.items() for name in names}
        sections: dict[str, list[tuple[str, str]]] = {title: [] for title in ("Options", *_SECTIONS)}
        for parameter in self.get_params(ctx):
            record = parameter.get_help_record(ctx) if isinstance(parameter, click.Option) else None
            if record is not None:
                sections[shared.get(parameter.name or "", "Options")].append(record)
        for title, records in sections.items():
            with formatter.section(title):
                formatter.write_dl(records)


class _Setting(click.Option):
    """An option whose variable is shown in the help, but read by `covey.mesh.environment` and not by click."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.envvar, self.show_envvar = VARIABLES[self.name or ""], True

    def resolve_envvar_value(self, ctx: click.Context) -> None:
        return None


_setting = functools.partial(click.option, cls=_Setting)
_INTERFACE: Final[dict[str, Any]] = {
    "metavar": "NAME",
    "multiple": True,
    "help": "Network interface to use, by name or address; repeatable. Default: all usable ones.",
}


def interface_option(command: Command) -> Command:
    """Add --interface to a command without `mesh_options`, passed to it as `interfaces`."""
    variable = VARIABLES["interfaces"]
    return click.option("--interface", "interfaces", envvar=variable, show_envvar=True, **_INTERFACE)(command)


ports_option: Final = _setting(
    "--ports",
    metavar="FIRST-LAST",
    help=f"Ports to listen on, or `any`. Default: {DEFAULT_PORTS}, and any port once those are in use.",
)
"""Adds --ports, passed to the command as text."""

_MESH_OPTIONS: Final[tuple[Callable[[Command], Command], ...]] = (
    _setting("--mesh", help=f"Name of the mesh. Default: {DEFAULT_MESH}."),
    _setting("--interface", "interfaces", **_INTERFACE),
    click.option("--name", metavar="NAME", help="Name of this node. Default: host name and process id."),
    _setting(
        "--multicast/--no-multicast",
        default=None,
        help="Send a busy topic once for all its subscribers on a link. Default: with four or more subscribers, unless"
        " a member on that link uses Wi-Fi.",
    ),
    ports_option,
    _setting(
        "--trust",
        "mode",
        type=click.Choice(MODES),
        metavar="MODE",
        help="Security mode: open, secret, pinned or authority. Default: implied by the options below; else this"
        " machine's membership of the mesh (see `covey join`); else open.",
    ),
    _setting(
        "--secret-file", metavar="FILE", help="Trust nodes that have this secret (see `covey secret new`)."
    ),
    _setting("--pinned", metavar="DIR", help="Trust the public keys in this folder; needs --keys."),
    _setting("--keys", metavar="FILE", help="Key pair of this node, for --pinned."),
    _setting(
        "--authority",
        metavar="DIR",
        help="Trust nodes that the authority certified; DIR is this machine's membership (see `covey join`).",
    ),
    passphrase_options,
    _setting(
        "--discover",
        metavar="BACKEND",
        multiple=True,
        help="Use only this discovery backend: beacon, mdns or tipc; repeatable. Default: all that work.",
    ),
    _setting(
        "--seed",
        "seeds",
        metavar="HOST[:PORT]",
        multiple=True,
        help="A node to ask for other members when broadcasts cannot reach them; repeatable. Default port: 5670.",
    ),
    _setting(
        "--gossip-bind",
        metavar="ENDPOINT",
        help="Act as a seed and gossip hub at this address, for example tcp://*:5670.",
    ),
    _setting(
        "--gossip-connect",
        metavar="HOST[:PORT]",
        multiple=True,
        help="A gossip hub to ask for other nodes (covey, czmq or Zyre); repeatable.",
    ),
    _setting(
        "--relay/--no-relay",
        default=None,
        help="Connect through a seed or hub when there is no direct route, and relay for others if this node is one."
        " Default: yes.",
    ),
    _setting(
        "--etcd",
        metavar="URL",
        multiple=True,
        help="Also find nodes through this etcd; repeatable for the members of one cluster. Credentials: "
        + ", ".join(ETCD_VARIABLES.values())
        + ".",
    ),
)


def mesh_options(command: Command) -> Command:
    """Add the options for the mesh, security and discovery, passed to the command as one `MeshOptions`."""

    @functools.wraps(command)
    def with_mesh_options(*args: Any, passphrases: Passphrases, **kwargs: Any) -> Any:
        given = {key: kwargs.pop(key) for key in ("name", *VARIABLES) if key in kwargs}
        try:
            options = read_options({key: value for key, value in given.items() if value != ()}, passphrases)
        except OptionError as error:
            if error.name != "trust":
                raise
            raise click.UsageError(error.reason) from None
        return command(*args, options=options, **kwargs)

    decorated: Command = with_mesh_options
    for add_option in reversed(_MESH_OPTIONS):
        decorated = add_option(decorated)
    return decorated


def mesh_argument(mesh: str) -> str:
    """Return ` --mesh NAME` for a suggested command; empty for the default mesh."""
    return "" if mesh == DEFAULT_MESH else f" --mesh {shell_command(mesh)}"


def json_option(command: Command) -> Command:
    """Add --json, passed to the command as `as_json`."""
    return click.option("--json", "as_json", is_flag=True, help="Print JSON, one object per line.")(command)


def wait_option(help_text: str) -> Callable[[Command], Command]:
    """Return a decorator that adds --wait SECONDS, 2 by default."""
    return click.option(
        "--wait",
        type=click.FloatRange(min=0),
        default=2.0,
        show_default=True,
        metavar="SECONDS",
        help=help_text,
    )
