"""`covey record`: write published messages to a file."""

from __future__ import annotations

import asyncio
import logging
import os
import signal
import sys
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any, NoReturn

import click

from covey.tools.advice import one_line, printable
from covey.tools.durations import Duration
from covey.tools.nodes import open_node
from covey.tools.options import MeshCommand, MeshOptions, json_option, mesh_options
from covey.tools.output import json_line, write_line, write_notice, write_progress
from covey.tools.reports import rate_text, size_text
from covey.tools.signals import GRACE, run_interruptible

from .keep import Size

if TYPE_CHECKING:
    from covey.mesh.node import Node
    from covey.mesh.topics.message import TopicMessage
    from covey.recording.recorder import Recent
    from covey.recording.writer import RecordingWriter

_REPORT = 1.0
"""Seconds between two reports."""
_LATEST = 5.0
"""Seconds to wait after Ctrl-C for messages that were published before."""
_SWITCH = 0.0002
"""Seconds after which the writing thread must let the node receive; with Python's default of 5 ms, fast publishers
would have to drop messages."""


@click.command(cls=MeshCommand, short_help="Write published messages to a file.")
@click.argument("topic", nargs=-1, required=True)
@click.option(
    "-o",
    "--output",
    type=click.Path(dir_okay=False, path_type=Path),
    default="covey.mcap",
    show_default=True,
    help="File to write. It must not exist.",
)
@click.option(
    "--split-size", type=Size(), help="Begin the next file (-2, -3 ...) at this size, such as 500M."
)
@click.option("--split-time", type=Duration(), help="Begin the next file after this time, such as 10m.")
@click.option(
    "--last",
    type=Duration(),
    help="Keep the last messages of this time, such as 60s, in memory, and write them on SIGUSR1 and --trigger.",
)
@click.option("--trigger", metavar="TOPIC", help="With --last: write when a message comes on this topic.")
@click.option(
    "--memory",
    type=Size(),
    default="1G",
    show_default=True,
    help="With --last: maximum memory; the oldest messages are dropped first.",
)
@mesh_options
@json_option
def command(
    topic: tuple[str, ...],
    options: MeshOptions,
    output: Path,
    split_size: int | None,
    split_time: int | None,
    last: int | None,
    trigger: str | None,
    memory: int,
    *,
    as_json: bool,
) -> int:
    """Record all messages of one or more topics until Ctrl-C: values that are kept first, then new ones.

    'robot/**' stands for any number of levels, `robot/` for all topics that begin so, '' for all topics. The file has
    the format MCAP, which Foxglove and other tools open. `covey play` publishes it again.
    """
    if trigger is not None and not last:
        raise click.UsageError("--trigger needs --last")
    if last and trigger is None and not hasattr(signal, "SIGUSR1"):
        raise click.UsageError("--last needs --trigger here, because this system has no SIGUSR1")
    if last and (split_size or split_time):
        raise click.UsageError("--last excludes --split-size and --split-time, as it writes a file each time")
    if not last and os.path.lexists(output):
        raise click.UsageError(f"{output} exists; choose another name, or remove it first")
    try:
        from covey.recording.writer import RecordingWriter
    except ModuleNotFoundError as error:
        raise click.UsageError(f"recordings need {error.name}: pip install 'covey[record]'") from None
    node = open_node(options)
    if last:
        failed: list[Path] = []
        status = run_interruptible(
            lambda: _record_last(node, topic, last, memory, output, trigger, failed), stopped=0
        )
        return 1 if failed else status

    sys.setswitchinterval(_SWITCH)
    writer = RecordingWriter(output, split_size=split_size, split_time=split_time, notice=write_notice)
    try:
        status = run_interruptible(
            lambda: _record(node, topic, writer, as_json=as_json), stopped=0, grace=_LATEST + GRACE
        )
    finally:
        writer.close()
        if not writer.messages and sys.exc_info()[0] is not None:  # the node could not start
            output.unlink()
    _report(writer, as_json=as_json)
    if writer.failure is not None and not status:
        status = _explain(writer.failure, "recording has ended")
    return _tell_unwritten(writer) or status


async def _record(node: Node, patterns: tuple[str, ...], writer: RecordingWriter, *, as_json: bool) -> int:
    """Record until the command is interrupted, or an error ends the recording."""
    from covey.recording.recorder import Recorder

    write_notice(f"recording to {printable(str(writer.paths[0]))}; press Ctrl-C to stop")
    status = 0
    async with node:
        try:
            async with Recorder(node, patterns, writer):
                writer.kept = _kept_topics(node, patterns)
                try:
                    await _report_often(writer, as_json=as_json)
                finally:
                    # The answers arrive after all earlier messages.
                    await node.get(patterns[0], timeout=_LATEST)
        except* Exception as errors:
            status = _explain(errors, "recording has ended")
    return status


def _kept_topics(node: Node, patterns: tuple[str, ...]) -> Callable[[], set[tuple[str, str]] | None]:
    """Return a function for other threads that returns the topics with a kept value, and who keeps it."""
    loop = asyncio.get_running_loop()

    async def ask() -> set[tuple[str, str]]:
        return {(one.topic, str(one.sender.uuid)) for one in await _kept(node, patterns)}

    def kept() -> set[tuple[str, str]] | None:
        question = ask()
        try:
            return asyncio.run_coroutine_threadsafe(question, loop).result(_LATEST)
        except Exception:  # for example, the node has left
            question.close()
            return None

    return kept


def _explain(error: BaseException, what: str) -> int:
    """Say what has happened and why, and return the exit status."""
    logging.getLogger(__name__).debug("where it happened", exc_info=error)
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    reason = "there is not enough memory" if isinstance(error, MemoryError) else one_line(error)
    write_notice(f"{what}: {reason}")
    return 1


def _tell_unwritten(writer: RecordingWriter) -> int:
    """Say how many messages are missing at the end of a recording, and return the exit status."""
    if writer.unwritten:
        write_notice(f"the last {writer.unwritten} messages are missing")
    return 1 if writer.unwritten else 0


async def _report_often(writer: RecordingWriter, *, as_json: bool) -> NoReturn:
    former = (0, 0)
    while True:
        await asyncio.sleep(_REPORT)
        writer.check()
        now = (writer.messages, writer.size)
        if as_json:
            _report(writer, as_json=True)
        else:
            rates = f"{rate_text(now[0] - former[0])}/s, {size_text(now[1] - former[1])}/s"
            write_progress(f"{_line(writer)} ({rates})")
        former = now


async def _record_last(
    node: Node,
    patterns: tuple[str, ...],
    seconds: int,
    memory: int,
    output: Path,
    trigger: str | None,
    failed: list[Path],
) -> int:
    """Keep the last messages in memory, and write them on request; add files that are not whole to `failed`."""
    from covey.recording.recorder import Recent, Recorder

    recent = Recent(seconds, memory)
    is_asked = asyncio.Event()
    ways = [f"a message on {printable(trigger)}"] if trigger is not None else []
    if hasattr(signal, "SIGUSR1"):
        asyncio.get_running_loop().add_signal_handler(signal.SIGUSR1, is_asked.set)
        ways.insert(0, f"`kill -USR1 {os.getpid()}`")
    status = 0
    async with node:
        try:
            async with Recorder(node, patterns, recent) as recorder, asyncio.TaskGroup() as tasks:
                if trigger is not None:
                    tasks.create_task(_watch(node, trigger, is_asked), name="trigger")
                write_notice(f"keeps the last {seconds} s in memory; {' or '.join(ways)} writes them")
                while True:
                    await is_asked.wait()
                    is_asked.clear()
                    kept = await _kept(node, patterns)
                    recorder.take_all()  # what was published before these values
                    if not await _save(recent, output, kept):
                        failed.append(output)
        except* Exception as errors:
            status = _explain(errors, "recording has ended")
    return status


async def _watch(node: Node, topic: str, is_asked: asyncio.Event) -> None:
    """Set an event for each message on a topic."""
    async with node.subscribe(topic) as triggers:
        async for message in triggers:
            if not message.kept:
                is_asked.set()


async def _save(recent: Recent, output: Path, kept: list[TopicMessage[Any]]) -> bool:
    """Write the last messages; return whether the file has all of them."""
    problem = f"cannot write {printable(str(output))}"
    try:
        writer = await recent.save(output, kept, write_notice)
    except (OSError, MemoryError) as error:
        return not _explain(error, problem)
    write_line(_line(writer))
    if writer.failure is not None:
        _explain(writer.failure, problem)
    return not _tell_unwritten(writer)


async def _kept(node: Node, patterns: tuple[str, ...]) -> list[TopicMessage[Any]]:
    return [one for pattern in patterns for one in await node.get(pattern, timeout=_REPORT)]


def _report(writer: RecordingWriter, *, as_json: bool) -> None:
    if as_json:
        fields = {"messages": writer.messages, "bytes": writer.size, "missed": writer.missed}
        write_line(json_line({**fields, "files": [str(path) for path in writer.paths]}))
    else:
        write_line(_line(writer))


def _line(writer: RecordingWriter) -> str:
    count = len(writer.paths)
    where = printable(str(writer.paths[0])) + (f" and {count - 1} more" if count > 1 else "")
    missed = f", {writer.missed} missed" if writer.missed else ""
    return f"{writer.messages} messages, {size_text(writer.size)} in {where}{missed}"
