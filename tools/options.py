"""Options shared by several commands."""

import functools
import os
import socket
from collections.abc import Callable
from typing import Any, Final

import click
from click.core import ParameterSource
from msgspec.structs import replace

from covey.errors import OptionError
from covey.mesh.config import DEFAULT_MESH as DEFAULT_MESH
from covey.mesh.environment import ETCD_VARIABLES, VARIABLES, read_options
from covey.mesh.environment import MeshOptions as MeshOptions
from covey.mesh.port_range import DEFAULT_PORTS
from covey.mesh.trust.choice import MODES
from covey.system.shell import shell_command
from covey.util import timeouts

from .durations import TimeRange
from .passphrases import Passphrases, passphrase_options

_SECTIONS: Final = {
    "Mesh": ("mesh", "interfaces", "name", "multicast", "ports", "evasive", "expired"),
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
_SHOWS_ALL: Final = "covey.help_all"
"""The key in `Context.meta` by which --help-all asks `MeshCommand.format_options` for the full help."""

Command = Callable[..., Any]


def _show_full_help(ctx: click.Context, _parameter: click.Parameter, requested: bool) -> None:  # noqa: FBT001
    if requested and not ctx.resilient_parsing:
        ctx.meta[_SHOWS_ALL] = True
        click.echo(ctx.get_help())
        ctx.exit()


class MeshCommand(click.Command):
    """A command with `mesh_options`: --help only names the shared options, and --help-all explains them."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.params.append(
            click.Option(
                ["--help-all"],
                is_flag=True,
                is_eager=True,
                expose_value=False,
                callback=_show_full_help,
                help="Explain the shared options, too.",
            )
        )

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the command's own options, and then the shared ones."""
        title_of = {name: title for title, names in _SECTIONS.items() for name in names}
        sections: dict[str, list[tuple[str, str]]] = {title: [] for title in ("Options", *_SECTIONS)}
        for parameter in self.get_params(ctx):
            if not isinstance(parameter, click.Option):
                continue
            record = parameter.get_help_record(ctx)
            if record is None:
                continue  # The option is hidden.
            title = title_of.get(parameter.name or "", "Options")
            sections[title].append(record)
        if not ctx.meta.get(_SHOWS_ALL):
            summary = []
            for title in _SECTIONS:
                records = sections.pop(title)
                flags = [usage.split()[0] for usage, _ in records]
                summary.append((title.lower(), ", ".join(flags)))
            sections["Shared options (see --help-all)"] = summary
        for title, records in sections.items():
            with formatter.section(title):
                formatter.write_dl(records)


class _Setting(click.Option):
    """An option whose variable is shown in the help, but read by `covey.mesh.environment` and not by click."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.envvar = VARIABLES[self.name or ""]
        self.show_envvar = True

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
    click.option("--name", metavar="NAME", help="Name of this node. Default: HOST-COMMAND-PID."),
    _setting(
        "--multicast/--no-multicast",
        default=None,
        help="Send a busy topic once for all its subscribers on a link. Default: with four or more subscribers, unless"
        " a member on that link uses Wi-Fi.",
    ),
    ports_option,
    _setting(
        "--evasive",
        type=float,
        metavar="SECONDS",
        help="Silence after which this node and its peers report each other as silent. Default: about 2.",
    ),
    _setting(
        "--expired",
        type=float,
        metavar="SECONDS",
        help="Silence after which this node and its peers declare each other dead; set it on a machine that roams."
        " Default: about 4, or 10 on Wi-Fi.",
    ),
    _setting(
        "--trust",
        "mode",
        type=click.Choice(MODES),
        metavar="MODE",
        help="Security mode: open, secret, pinned or authority. Default: implied by the options below; else the"
        " membership of the mesh (see `covey join`); else this account's own secret.",
    ),
    _setting(
        "--secret-file", metavar="FILE", help="Trust nodes that have this secret (see `covey secret new`)."
    ),
    _setting("--pinned", metavar="DIR", help="Trust the public keys in this folder; needs --keys."),
    _setting("--keys", metavar="FILE", help="Key pair of this node, for --pinned."),
    _setting(
        "--authority",
        metavar="DIR",
        help="Trust nodes that the authority certified; DIR is a membership's folder (see `covey join`).",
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
        given = {}
        for key in ("name", *VARIABLES):
            if key not in kwargs:
                continue
            value = kwargs.pop(key)
            # click passes () for a repeatable option that is absent, which must not override its variable.
            if value != ():
                given[key] = value
        try:
            options = read_options(given, passphrases)
        except OptionError as error:
            if error.name != "trust":
                raise
            raise click.UsageError(error.reason) from None
        if not options.name_is_given:
            options = replace(options, name=default_name(click.get_current_context()))
        return command(*args, options=options, **kwargs)

    decorated: Command = with_mesh_options
    for add_option in reversed(_MESH_OPTIONS):  # click lists the option that was added last at the top.
        decorated = add_option(decorated)
    return decorated


def default_name(ctx: click.Context) -> str:
    """Return a name such as `cellar-record-1234`, which says what the node is."""
    # A subcommand takes the name of its top-level command, whose parent is `covey` itself.
    while ctx.parent is not None and ctx.parent.parent is not None:
        ctx = ctx.parent
    command = f"-{ctx.info_name}" if ctx.parent is not None else ""
    return f"{socket.gethostname()}{command}-{os.getpid()}"


def mesh_argument(mesh: str) -> str:
    """Return ` --mesh NAME` for a suggested command; empty for the default mesh."""
    return "" if mesh == DEFAULT_MESH else f" --mesh {shell_command(mesh)}"


def json_option(command: Command) -> Command:
    """Add --json, passed to the command as `as_json`."""
    return click.option("--json", "as_json", is_flag=True, help="Print JSON, one object per line.")(command)


def tag_option(help_text: str) -> Callable[[Command], Command]:
    """Return a decorator that adds the repeatable --tag TAG, which the command gets as `tags`."""
    return click.option("--tag", "tags", multiple=True, metavar="TAG", help=help_text)


def wait_option(help_text: str) -> Callable[[Command], Command]:
    """Return a decorator that adds --wait SECONDS. Without the option, the command gets a `timeouts.Default` of 2."""

    def mark_default(ctx: click.Context, _parameter: click.Parameter, seconds: float) -> float:
        is_default = ctx.get_parameter_source("wait") is ParameterSource.DEFAULT
        return timeouts.Default(seconds) if is_default else seconds

    return click.option(
        "--wait",
        type=TimeRange(min=0),
        default=2.0,
        callback=mark_default,
        show_default=True,
        metavar="SECONDS",
        help=help_text,
    )
