"""`covey send`: put a file or a folder on every machine that receives."""

import asyncio
import sys
import time
from functools import partial
from typing import TYPE_CHECKING, Any

import click
import msgspec

from covey.files.wire import DEFAULT_INBOX, DEFAULT_WAIT
from covey.tools.advice import count_text, printable
from covey.tools.durations import TimeRange
from covey.tools.nodes import failure_text, open_node
from covey.tools.options import MeshCommand, MeshOptions, json_option, mesh_options, tag_option
from covey.tools.output import write_json, write_line, write_notice, write_progress
from covey.tools.signals import run_daemon, run_interruptible
from covey.util.sizes import size_text
from covey.util.timers import timeout
from covey.util.unexpected import run_until_one_ends

if TYPE_CHECKING:
    from covey.files.destinations import SendResult
    from covey.files.sending import Sending
    from covey.files.transfer import Progress

_PROGRESS_INTERVAL = 0.2
_LOG_INTERVAL = 5.0
"""Seconds between lines of progress if standard error is not a terminal."""
_LEAVING_TIME = 1.0
"""Seconds that the node may take to leave. Whatever it still has for a stopped machine is of no use any more."""


@click.command(cls=MeshCommand, short_help="Send a file or a folder to every machine that receives.")
@click.argument("path", type=click.Path(exists=True, readable=False))
@click.option(
    "--to", multiple=True, metavar="MACHINE", help="Send only to this machine, and expect it; repeatable."
)
@tag_option("Send only to machines that have this tag; repeatable.")
@click.option("--count", type=int, default=1, metavar="N", help="Expect at least this many machines.")
@click.option(
    "--wait",
    type=TimeRange(min=0),
    default=DEFAULT_WAIT,
    show_default=True,
    metavar="SECONDS",
    help="How long to wait for a machine that is missing, lost or stopped, gets no data, or whose disk hangs.",
)
@click.option(
    "--as", "stored_name", metavar="NAME", help="The name in the inbox. Default: the last part of PATH."
)
@click.option(
    "--inbox", default=DEFAULT_INBOX, show_default=True, metavar="NAME", help="The inbox to send to."
)
@click.option("--delete", is_flag=True, help="Remove the files that the source lacks.")
@click.option(
    "--force",
    is_flag=True,
    help="Replace files that covey did not write or that were changed on the receiver, apply the source's modes, and"
    " read all files again.",
)
@click.option("--dry-run", is_flag=True, help="Change nothing, and list what would change on each machine.")
@click.option(
    "--follow-links",
    is_flag=True,
    help="Send what symbolic links point to, as a Hugging Face snapshot needs.",
)
@click.option(
    "--exclude",
    multiple=True,
    metavar="PATTERN",
    help="Neither read, send nor delete what matches this pattern of .gitignore, which is relative to PATH, such as"
    " /uploads; repeatable.",
)
@click.option(
    "--keep", is_flag=True, help="Stay until Ctrl-C, and serve each machine that appears later too."
)
@click.option(
    "--bwlimit", metavar="RATE", help="Send at most this much each second, such as 50MB or 400Mbit."
)
@mesh_options
@json_option
def command(options: MeshOptions, path: str, stored_name: str | None, *, as_json: bool, **given: Any) -> int:
    """Put the file or folder PATH on every machine that runs `covey receive`, in about the time of one copy.

    A machine changes nothing until everything has arrived and is verified, and its folders stay in place. Only what has
    changed is sent, and an interrupted transfer continues when you repeat the command.

    The exit status is 0 if every machine that was found or expected has the content, and there is at least one. A
    machine in maintenance is listed, and fails only if --to or --count needs it.

    Example: covey send llama --count 3
    """
    from covey.files.sending import Sending

    node = open_node(options, explains_itself=True)
    sending = Sending(node, path, name=stored_name, **given)
    print_result = partial(_print_result, sending, as_json=as_json, is_dry_run=given["dry_run"])

    async def keep() -> int:
        async with node:
            write_notice(f"sending {path} to each machine that appears, until Ctrl-C")
            await run_until_one_ends(sending.run(print_result), _show_progress(sending))
        return 0

    async def send() -> int:
        results: list[SendResult] = []
        try:
            async with timeout(None) as leaving, node:
                results = await run_until_one_ends(sending.run(print_result), _show_progress(sending))
                is_selected = bool(given["to"] or given["tags"])
                # Unless it was selected, a machine in maintenance may never have had this inbox.
                has_met_selected = is_selected and any(result.address for result in results)
                if not (has_met_selected or sending.has_met_a_machine()):
                    write_notice(failure_text(node, _nobody_text(given["inbox"], is_selected=is_selected)))
                leaving.reschedule(asyncio.get_running_loop().time() + _LEAVING_TIME)
        except TimeoutError:
            if not results:
                raise
        except asyncio.CancelledError:
            if not (results or given["dry_run"]):
                write_notice("interrupted; repeat the command to continue")
            raise
        return int(any(result.outcome == "failed" for result in results))

    return run_daemon(keep) if given["keep"] else run_interruptible(send)


def _nobody_text(inbox: str, *, is_selected: bool) -> str:
    option = "" if inbox == DEFAULT_INBOX else f" --inbox {inbox}"
    machines = "no machine of that name or tag" if is_selected else "no machine"
    return f"{machines} has the inbox {inbox!r}; run `covey receive FOLDER{option}` on each"


async def _show_progress(sending: Sending) -> list[SendResult]:
    logged_at = time.monotonic()
    try:
        while True:
            await asyncio.sleep(_PROGRESS_INTERVAL)
            progress = sending.progress()
            text = "" if progress is None else progress_text(progress)
            write_progress(text)
            if progress is None:
                logged_at = time.monotonic()
            elif not sys.stderr.isatty() and time.monotonic() > logged_at + _LOG_INTERVAL:
                logged_at = time.monotonic()
                write_notice(text)
    finally:
        write_progress("")


def progress_text(progress: Progress) -> str:
    """Return one line about the state of a transfer."""
    percent = 100 * progress.done // max(1, progress.total)
    share = f"{size_text(progress.done)} of {size_text(progress.total)} ({percent}%)"
    machines = count_text(progress.working, "machine")
    if progress.phase == "hashing":
        return f"hashing: {share}" if progress.total else "listing the files"
    if progress.phase == "waiting":
        return f"waiting for {count_text(max(1, progress.working + progress.missing), 'machine')}"
    texts = {
        "checking": f"comparing with what is on {machines}",
        "sending": f"sending to {machines}: the slowest has {share}",
        "storing": f"storing on {machines}",
    }
    return texts[progress.phase] + (f"; waiting for {progress.missing} more" if progress.missing else "")


def _print_result(sending: Sending, result: SendResult, *, as_json: bool, is_dry_run: bool) -> None:
    if as_json:
        write_json(msgspec.to_builtins(result))
        return
    names = sending.machine_names()
    label = _label(result, is_ambiguous=names.count(result.machine) > 1)
    width = max(map(len, names), default=0)
    details = printable(_details(result, is_dry_run=is_dry_run))
    write_line(f"{label:{width}}   {result.outcome:10} {details}".rstrip())
    if result.changes:
        write_line("\n".join(f"  {change.action:8} {printable(change.path)}" for change in result.changes))


def _label(result: SendResult, *, is_ambiguous: bool) -> str:
    if is_ambiguous and result.address:
        return printable(f"{result.machine} ({result.address})")
    return printable(result.machine or "?")


def _details(result: SendResult, *, is_dry_run: bool) -> str:
    if result.error:
        return result.error
    parts = []
    if result.outcome == "updated":
        seconds = f"{result.seconds:.0f}" if result.seconds >= 10 else f"{result.seconds:.1f}"
        parts.append(f"{size_text(result.received)} in {seconds} s")
    if result.deleted:
        parts.append(f"{'would delete' if is_dry_run else 'deleted'} {count_text(result.deleted, 'file')}")
    if result.kept:
        parts.append(
            f"{'would keep' if is_dry_run else 'kept'} {count_text(result.kept, 'file')} that the source lacks"
        )
    if result.narrower:
        more = f" (and {len(result.narrower) - 1} more)" if len(result.narrower) > 1 else ""
        parts.append(
            f"'{result.narrower[0]}'{more} stays narrower than in the source; --force applies its mode"
        )
    return "; ".join(parts)
