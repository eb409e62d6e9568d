"""`covey play`: replay a recording."""

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, nullcontext
from pathlib import Path
from typing import TYPE_CHECKING

import click

from covey.errors import CoveyError, InvalidValue
from covey.mesh.environment import PLAYBACK_MESH
from covey.tools.advice import count_text, printable
from covey.tools.durations import TimeRange
from covey.tools.nodes import failure_text, mesh_title, open_node
from covey.tools.options import MeshCommand, MeshOptions, mesh_options, wait_option
from covey.tools.output import on_terminal, write_line, write_notice
from covey.tools.patterns import pattern_options
from covey.tools.signals import run_daemon, run_interruptible

from .pub import wait_for_subscribers

if TYPE_CHECKING:
    from covey.mesh.node import Node
    from covey.recording.player import Player


@click.command(
    cls=MeshCommand,
    short_help="Replay a recording.",
    context_settings={"default_map": {"mesh": PLAYBACK_MESH}},  # This takes precedence over COVEY_MESH.
)
@click.argument("file", nargs=-1, required=True, type=click.Path(exists=True, path_type=Path))
@click.option("--topic", "topics", multiple=True, help="Play only this topic or pattern; repeatable.")
@click.option("--rename", "renamed", metavar="OLD=NEW", multiple=True, help="Publish OLD as NEW; repeatable.")
@click.option(
    "--rate",
    type=click.FloatRange(min=0, min_open=True, max=1e6),
    default=1.0,
    show_default=True,
    help="Speed factor.",
)
@click.option("--loop", is_flag=True, help="Repeat until Ctrl-C.")
@click.option("--from", "begin", type=TimeRange(min=0), default=0.0, metavar="SECONDS", help="Start offset.")
@click.option("--to", "end", type=TimeRange(min=0), metavar="SECONDS", help="End offset.")
@click.option("--pause", is_flag=True, help="Start paused; needs a terminal.")
@pattern_options
@mesh_options
@wait_option("How long to wait for nodes to subscribe.")
def command(
    file: tuple[Path, ...],
    options: MeshOptions,
    topics: tuple[str, ...],
    renamed: tuple[str, ...],
    rate: float,
    begin: float,
    end: float | None,
    wait: float,
    *,
    exact: bool,
    loop: bool,
    pause: bool,
) -> int:
    """Publish the messages of a recording with their original data and intervals.

    FILE is an MCAP file, from `covey record` or another program, or the folder of a ROS 2 bag.

    Messages go to the mesh `playback` unless --mesh is given; `covey sub --mesh playback` shows them. On a terminal,
    space pauses and resumes, and `n` publishes the next message. A subscriber that leaves or dies during the playback
    does not make the command fail.

    {patterns}

    For --rename, OLD and NEW are topics, or prefixes if both end in a slash.
    """
    rename = _make_renamer(renamed)
    if end is not None and end <= begin:
        raise click.UsageError("--to must be later than --from")
    if pause and not on_terminal():
        raise click.UsageError("--pause needs a terminal, where the space bar resumes playback")
    node = _open(options)

    from covey.recording.player import PlaybackClock, Player
    from covey.recording.recording import open_recording

    async def play() -> int:
        player = Player(open_recording(*file), PlaybackClock(rate), topics, begin, end, rename, exact=exact)
        first = await player.first_topic()
        if first is None:
            raise InvalidValue("the recording has no matching messages")
        async with node:
            write_notice(f"playing into the mesh {printable(node.mesh)}")
            await wait_for_subscribers(node, wait)
            if pause:
                player.clock.toggle_pause()
            has_view = on_terminal()
            async with _view(player, f"{printable(node.name)} playing into {printable(mesh_title(node))}"):
                if loop:
                    await player.loop(node)
                else:
                    await player.play(node)
            notices = []
            if not player.deliveries:
                notices.append(_no_listener_text(node))
        write_line(f"{count_text(player.messages, 'message')} published")
        if player.too_large:
            notices.append(f"{player.too_large} messages are larger than nodes accept")
        if player.problem and has_view:  # The view has hidden the log.
            notices.append(player.problem)
        for text in notices:
            write_notice(printable(text))
        has_failed = player.too_large or player.problem or not player.deliveries
        return 1 if has_failed else 0

    return run_daemon(play) if loop else run_interruptible(play)


def _no_listener_text(node: Node) -> str:
    if node.mesh == PLAYBACK_MESH and not node.peers():
        # The user's own nodes are in another mesh, and nothing is wrong with their secret.
        return f"nobody listens; start `covey sub --mesh {PLAYBACK_MESH}`, or play into your mesh with --mesh NAME"
    return failure_text(node, "no node has subscribed to these topics")


def _open(options: MeshOptions) -> Node:
    try:
        return open_node(options, explains_itself=True)
    except CoveyError as error:
        if options.mesh != PLAYBACK_MESH or options.trust.mode != "authority":
            raise
        raise click.UsageError(
            f"{error}. Give --secret-file FILE, or `--trust open` for no encryption; "
            "--mesh NAME plays into another mesh"
        ) from None


def _view(player: Player, title: str) -> AbstractAsyncContextManager[None]:
    if not on_terminal():
        return nullcontext()
    from covey.tools.play_view import play_view

    return play_view(player, title)


def _make_renamer(given: tuple[str, ...]) -> Callable[[str], str]:
    """Return a function that renames topics."""
    exact: dict[str, str] = {}
    prefixes: dict[str, str] = {}
    for rule in given:
        old, _, new = rule.partition("=")
        if not old or not new or old.endswith("/") != new.endswith("/"):
            raise click.BadParameter(
                f"{rule!r} does not have the form old/topic=new/topic or old/=new/", param_hint="--rename"
            )
        if old.endswith("/"):
            prefixes[old] = new
        else:
            exact[old] = new

    def rename(topic: str) -> str:
        if topic in exact:
            return exact[topic]
        for old, new in prefixes.items():
            if topic.startswith(old):
                return new + topic[len(old) :]
        return topic

    return rename
