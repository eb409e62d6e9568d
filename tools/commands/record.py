"""`covey record`: write published messages to a file."""

import asyncio
import os
import signal
import sys
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple, NoReturn

import click

from covey.tools.advice import count_text, one_line, printable
from covey.tools.durations import Duration
from covey.tools.nodes import open_node
from covey.tools.options import MeshCommand, MeshOptions, json_option, mesh_options
from covey.tools.output import json_line, write_line, write_notice, write_progress
from covey.tools.patterns import pattern_options
from covey.tools.reports import rate_text
from covey.tools.signals import run_daemon
from covey.tools.typed_text import typed_name
from covey.util import timers
from covey.util.logs import get_logger
from covey.util.shielding import shielded
from covey.util.sizes import size_text

from .keep import Size

if TYPE_CHECKING:
    from covey.mesh.node import Node
    from covey.mesh.topics.message import TopicMessage
    from covey.mesh.topics.subscription import Subscription
    from covey.recording.recorder import RingBuffer
    from covey.recording.writer import RecordingWriter

_REPORT_INTERVAL = 1.0
"""Seconds between reports."""
_DRAIN_TIMEOUT = 5.0
"""Seconds to wait after Ctrl-C or a trigger for messages that were already published. They may be queued at their
publishers, but a stopped one must not delay the end."""
_TRIGGER_GRACE = 0.1
"""Seconds to wait for a trigger after a stop signal, which can overtake a SIGUSR1 that was sent just before it."""
_UNUSED_TOPIC = "$covey/record/none"
_SWITCH_INTERVAL = 0.0002
"""The GIL switch interval in seconds. With Python's default of 5 ms, the writer thread would stall the node long enough
for fast publishers to drop messages."""


class _Patterns(NamedTuple):
    """The topics to record."""

    texts: tuple[str, ...]
    exact: bool


@click.command(cls=MeshCommand, short_help="Write published messages to a file.")
@click.argument("topic", nargs=-1, required=True, type=typed_name)
@click.option(
    "-o",
    "--output",
    type=click.Path(dir_okay=False, path_type=Path),
    default="covey.mcap",
    show_default=True,
    help="File to write. If it exists, the next free name is used (-2, -3 ...).",
)
@click.option("--split-size", type=Size(), help="Start a new file (-2, -3 ...) at this size, such as 500M.")
@click.option("--split-time", type=Duration(), help="Start a new file after this time, such as 10m.")
@click.option(
    "--last",
    type=Duration(),
    help="Buffer this much history in memory, such as 60s, and write it on SIGUSR1 or --trigger.",
)
@click.option("--trigger", metavar="TOPIC", help="With --last: write when a message arrives on this topic.")
@click.option(
    "--memory",
    type=Size(),
    default="1G",
    show_default=True,
    help="With --last: maximum memory; the oldest messages are dropped first.",
)
@pattern_options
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
    exact: bool,
    as_json: bool,
) -> int:
    """Record all messages on one or more topics until Ctrl-C: their current values first, then live ones.

    {patterns} '' matches everything. --exact also applies to --trigger.

    The file is in MCAP format, which Foxglove and other tools can open. `covey play` replays it.
    """
    if trigger is not None and not last:
        raise click.UsageError("--trigger needs --last")
    if last and trigger is None and not hasattr(signal, "SIGUSR1"):
        raise click.UsageError("--last needs --trigger here, because this system has no SIGUSR1")
    if last and (split_size or split_time):
        raise click.UsageError("--last cannot be used with --split-size or --split-time")
    try:
        from covey.recording.writer import RecordingWriter
    except ModuleNotFoundError as error:
        raise click.UsageError(f"recordings need {error.name}: pip install mcap") from None
    from covey.mesh.topics.pattern import TopicPattern

    for text in topic if trigger is None else (*topic, trigger):
        TopicPattern(text, exact=exact)  # An invalid one must not leave an empty file behind.
    node = open_node(options)
    patterns = _Patterns(topic, exact)
    if last:
        failed: list[Path] = []
        status = run_daemon(lambda: _record_last(node, patterns, last, memory, output, trigger, failed))
        return 1 if failed else status

    sys.setswitchinterval(_SWITCH_INTERVAL)
    writer = RecordingWriter(
        output, split_size=split_size, split_time=split_time, notice=write_notice, resume=True
    )
    if writer.paths[0] != output:
        write_notice(f"{output} exists, and stays as it is")
    try:
        status = run_daemon(lambda: _record(node, patterns, writer, as_json=as_json))
    finally:
        writer.close()
        if not writer.messages and sys.exc_info()[0] is not None:  # The node could not start.
            writer.paths[0].unlink()
    _report(writer, as_json=as_json)
    if writer.failure is not None and not status:
        status = _report_error(writer.failure, "recording has ended")
    return _report_unwritten(writer) or status


async def _record(node: Node, patterns: _Patterns, writer: RecordingWriter, *, as_json: bool) -> int:
    """Record until the command is interrupted, or an error ends the recording."""
    from covey.recording.recorder import Recorder

    write_notice(f"recording to {printable(str(writer.paths[0]))}; press Ctrl-C to stop")
    status = 0
    async with node:
        try:
            async with Recorder(node, patterns.texts, writer, exact=patterns.exact):
                writer.kept = _kept_topics(node, patterns)
                try:
                    await _report_periodically(writer, as_json=as_json)
                finally:
                    await _catch_up(node)
        except* Exception as errors:
            status = _report_error(errors, "recording has ended")
    return status


def _kept_topics(node: Node, patterns: _Patterns) -> Callable[[], set[tuple[str, str]] | None]:
    """Return a thread-safe function that lists the topics with a kept value, and their publishers."""
    loop = asyncio.get_running_loop()

    async def fetch() -> set[tuple[str, str]]:
        # A timeout must raise: a partial answer would drop a busy publisher's values from all later files.
        async with timers.timeout(_REPORT_INTERVAL * len(patterns.texts)):
            messages = await _kept(node, patterns, timeout=None)
        return {(message.topic, str(message.sender.uuid)) for message in messages}

    def kept() -> set[tuple[str, str]] | None:
        query = fetch()
        try:
            return asyncio.run_coroutine_threadsafe(query, loop).result(_DRAIN_TIMEOUT)
        except Exception:  # For example, a publisher is busy, or the node has left.
            query.close()
            return None

    return kept


def _report_error(error: BaseException, what: str) -> int:
    """Print what failed and why, and return the exit status."""
    get_logger(__name__).debug("traceback", exc_info=error)
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    reason = "there is not enough memory" if isinstance(error, MemoryError) else one_line(error)
    write_notice(f"{what}: {reason}")
    return 1


def _report_unwritten(writer: RecordingWriter) -> int:
    """Print how many messages are missing at the end of a recording, and return the exit status."""
    if writer.unwritten:
        write_notice(f"the last {writer.unwritten} messages are missing")
    return 1 if writer.unwritten else 0


async def _report_periodically(writer: RecordingWriter, *, as_json: bool) -> NoReturn:
    previous_messages = 0
    previous_size = 0
    while True:
        await asyncio.sleep(_REPORT_INTERVAL)
        writer.check()
        messages = writer.messages
        size = writer.size
        if as_json:
            _report(writer, as_json=True)
        else:
            rates = f"{rate_text(messages - previous_messages)}/s, {size_text(size - previous_size)}/s"
            write_progress(f"{_line(writer)} ({rates})")
        previous_messages = messages
        previous_size = size


async def _record_last(
    node: Node,
    patterns: _Patterns,
    seconds: int,
    memory: int,
    output: Path,
    trigger: str | None,
    failed: list[Path],
) -> int:
    """Keep the last messages in memory, and write them on request; add incomplete files to `failed`."""
    from covey.recording.recorder import Recorder, RingBuffer

    buffer = RingBuffer(seconds, memory)
    triggered = asyncio.Event()
    triggers_text = [f"a message on {printable(trigger)}"] if trigger is not None else []
    if hasattr(signal, "SIGUSR1"):
        asyncio.get_running_loop().add_signal_handler(signal.SIGUSR1, triggered.set)
        triggers_text.insert(0, f"`kill -USR1 {os.getpid()}`")
    status = 0
    async with node:
        try:
            async with (
                Recorder(node, patterns.texts, buffer, exact=patterns.exact) as recorder,
                asyncio.TaskGroup() as tasks,
            ):
                tasks.create_task(_note_exits(node, buffer), name="exits")
                if trigger is not None:
                    triggers = node.subscribe(trigger, exact=patterns.exact)
                    tasks.create_task(_watch(triggers, triggered), name="trigger")
                write_notice(
                    f"keeping the last {seconds} s in memory; {' or '.join(triggers_text)} writes them"
                )

                async def write() -> None:
                    triggered.clear()
                    await _catch_up(node)
                    kept = await _kept(node, patterns, timeout=_REPORT_INTERVAL)
                    recorder.take_all()  # These messages precede the kept values.
                    if not await _save(node, buffer, output, kept):
                        failed.append(output)

                await _write_when_triggered(triggered, write)
        except* Exception as errors:
            status = _report_error(errors, "recording has ended")
    return status


async def _write_when_triggered(triggered: asyncio.Event, write: Callable[[], Awaitable[None]]) -> NoReturn:
    """Call `write` after each trigger. A shutdown often follows an alarm, so a cancellation waits for those calls."""
    writing: asyncio.Future[None] | None = None
    try:
        while True:
            await triggered.wait()
            writing = asyncio.ensure_future(write())
            await shielded(writing)
    finally:
        if writing is not None:
            await writing
        await asyncio.sleep(_TRIGGER_GRACE)
        if triggered.is_set():
            await write()


async def _note_exits(node: Node, buffer: RingBuffer) -> None:
    """Tell the buffer when each peer exits."""
    from covey.mesh.events import Exited
    from covey.recording.clock import steady_time

    async for event in node.events():
        if isinstance(event, Exited):
            buffer.note_exit(event.peer.uuid, steady_time())


async def _watch(triggers: Subscription[Any], triggered: asyncio.Event) -> None:
    """Set an event for each live message of a subscription."""
    async with triggers:
        async for message in triggers:
            if not message.kept:
                triggered.set()


async def _catch_up(node: Node) -> None:
    """Wait for the messages that were published so far. A trigger has its own subscription, and can overtake them."""
    from covey.mesh.internal import ping_publishers

    behind = await ping_publishers(node, _UNUSED_TOPIC, _DRAIN_TIMEOUT)
    if behind:
        publishers = count_text(len(behind), "publisher")
        write_notice(
            f"the recording may lack the last messages of {publishers}, which did not arrive in time"
        )


async def _save(node: Node, buffer: RingBuffer, output: Path, kept: list[TopicMessage[Any]]) -> bool:
    """Write the last messages; return whether the file has all of them."""
    problem = f"cannot write {printable(str(output))}"
    try:
        writer = await buffer.save(output, kept, write_notice, [peer.uuid for peer in node.peers()])
    except (OSError, MemoryError) as error:
        _report_error(error, problem)
        return False
    write_line(_line(writer))
    if writer.failure is not None:
        _report_error(writer.failure, problem)
    return not _report_unwritten(writer)


async def _kept(node: Node, patterns: _Patterns, *, timeout: float | None) -> list[TopicMessage[Any]]:
    """Return the kept values. With a timeout, those that are late are left out."""
    from covey.mesh.internal import even_if_incomplete, kept_values

    messages = []
    for pattern in patterns.texts:
        lookup = kept_values(node, pattern, exact=patterns.exact, timeout=timeout)
        messages += await (lookup if timeout is None else even_if_incomplete(lookup))
    return messages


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
    return f"{count_text(writer.messages, 'message')}, {size_text(writer.size)} in {where}{missed}"
