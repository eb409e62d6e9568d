"""`covey bench`: compare covey with pyzmq on this machine."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import click

from covey.tools.advice import one_line
from covey.tools.bench.cases import CASES, ON_REQUEST, PARTS, VARIANTS, Case
from covey.tools.bench.multicast.measure import FAILED, INTERRUPTED, run_multicast
from covey.tools.bench.multicast.measure import IMPLEMENTATIONS as MULTICAST_IMPLEMENTATIONS
from covey.tools.bench.multicast.measure import NAMES as MULTICAST
from covey.tools.bench.plan import Plan
from covey.tools.bench.report import Summary, print_table, render_svg
from covey.tools.bench.runner import BenchFailed, available, has_pyzmq, run_case
from covey.tools.bench.spec import IMPLEMENTATIONS, PYZMQ, WorkerSpec
from covey.tools.children import IS_FROZEN
from covey.tools.durations import TimeRange
from covey.tools.options import json_option
from covey.tools.output import write_json, write_notice, write_progress
from covey.tools.signals import run_interruptible


@click.command(short_help="Compare covey's speed with pyzmq's.")
@click.argument("cases", nargs=-1, type=click.Choice([*CASES, *MULTICAST]), metavar="[CASE]...")
@click.option(
    "--size", type=click.IntRange(min=0), metavar="BYTES", help="Message size. Default: depends on the case."
)
@click.option(
    "--seconds", type=TimeRange(min=0.01), default=1.0, show_default=True, help="Duration of each run."
)
@click.option("--count", type=click.IntRange(min=1), help="Measure this many messages instead of --seconds.")
@click.option("--rounds", type=click.IntRange(min=1), default=5, show_default=True, help="Number of rounds.")
@click.option("--mixed", is_flag=True, help="Vary message sizes from 0.5 to 1.5 times --size (streams only).")
@click.option(
    "--peers",
    type=click.IntRange(min=1),
    help="Number of sockets, subscriptions or connections, for cases that use many.",
)
@click.option("--batch", is_flag=True, help="Also measure send_many and recv_many, where they differ.")
@click.option(
    "--only",
    type=click.Choice([*IMPLEMENTATIONS, *MULTICAST_IMPLEMENTATIONS[2:], *VARIANTS]),
    multiple=True,
    help="Measure only this implementation; repeatable.",
)
@click.option(
    "--profile",
    type=click.Path(exists=True, file_okay=False, writable=True),
    metavar="FOLDER",
    help="Write a profile of each process to this folder (for pstats). Profiling slows them down.",
)
@click.option("--svg", type=click.Path(dir_okay=False, writable=True), help="Write a plot to this file.")
@json_option
def command(cases: tuple[str, ...], svg: str | None, *, as_json: bool, **settings: Any) -> int:
    """Compare covey with blocking pyzmq and with zmq.asyncio.

    CASE is one or more of push-pull, pub-sub, req-rep, dealer-router, fan-out, fan-in, subscriptions, connections,
    inproc, curve, blocking, secure, mesh, tipc and multicast. The last five run only when named.

    Implementations are interleaved over several rounds. Each run starts fresh processes and begins with an
    unmeasured warm-up. The last columns show covey's result divided by the other implementation's.

    mesh compares covey's topics with zenoh's, if eclipse-zenoh is installed: throughput, round-trip time, and
    fan-out to 10 and 50 subscribers.

    blocking compares covey.blocking with pyzmq, on covey and on libzmq.

    secure compares NOISE with unencrypted covey and with pyzmq's CURVE, and sealed multicast with unencrypted
    (secure-multicast, which can be measured alone).

    multicast is a group of cases (multicast-32 to multicast-many). They compare covey with libzmq over
    OpenPGM and with LCM, if installed, on a private virtual network. This needs root or user namespaces.
    """
    group = [name for name in cases if name in MULTICAST]
    if group:
        _refuse_for_multicast(settings)
    chosen = cases or [name for name in CASES if name not in ON_REQUEST]
    ordinary = [name for name in chosen if name in CASES]
    plans = _plans(ordinary, settings)
    if svg:
        Path(svg).touch()  # Fail on an unwritable path now, not minutes later.
    summaries: list[Summary] = []

    def show(summary: Summary) -> None:
        summaries.append(summary)
        write_progress("")
        if as_json:
            write_json(summary.to_dict())
        else:
            print_table(summary)

    status = run_interruptible(lambda: _measure(plans, show))
    if group and status < INTERRUPTED:
        rounds = settings["rounds"]
        seconds = settings["seconds"]
        status = max(status, run_multicast(group, settings["only"], rounds, seconds, write_progress, show))
    if svg and summaries:
        Path(svg).write_text(render_svg(summaries), encoding="utf-8")
    return status


async def _measure(plans: list[Plan], show: Callable[[Summary], None]) -> int:
    """Run the plans in sequence and return the exit status."""
    status = 0
    for plan in plans:
        try:
            show(await run_case(plan, write_progress))
        except BenchFailed as failure:  # Continue with the other cases.
            write_notice(one_line(failure))
            status = FAILED
    return status


def _refuse_for_multicast(settings: dict[str, Any]) -> None:
    """Reject options that the multicast cases do not support; their sizes and counts are fixed."""
    if IS_FROZEN:
        raise click.UsageError("the multicast cases do not work in a frozen program")
    for option in ("size", "count", "peers", "mixed", "profile"):
        if settings[option]:
            raise click.UsageError(f"the multicast cases do not support --{option}")


def _plans(names: list[str], settings: dict[str, Any]) -> list[Plan]:
    """Return a plan for each case and size; print a notice if pyzmq is missing."""
    wants_pyzmq = PYZMQ & set(settings["only"] or PYZMQ)
    if names and wants_pyzmq and not has_pyzmq():
        write_notice("pyzmq is not installed, so only covey is measured (`pip install pyzmq`)")
    plans: list[Plan] = []
    for name in _with_parts(names, settings):
        case = CASES[name]
        default_sizes = case.sizes or (case.size,)
        sizes = default_sizes if settings["size"] is None else (settings["size"],)
        chosen = _chosen(name, case, settings)
        plans += [_plan(name, case, chosen, size, settings) for size in sizes]
    return plans


def _with_parts(names: list[str], settings: dict[str, Any]) -> list[str]:
    """Return the cases and their parts, unless the user chose what to measure."""
    if settings["only"]:
        return names
    return list(dict.fromkeys(part for name in names for part in (name, *PARTS.get(name, ()))))


def _plan(name: str, case: Case, chosen: tuple[str, ...], size: int, settings: dict[str, Any]) -> Plan:
    """Return a case's plan, using its defaults for omitted options."""
    spec = WorkerSpec(
        case=name,
        role="server",
        implementation="",
        size=size,
        seconds=settings["seconds"],
        count=settings["count"] or 0,
        mixed=settings["mixed"] and case.is_stream,
        peers=settings["peers"] or case.peers,
        profile=settings["profile"] or "",
    )
    return Plan(name, case, chosen, settings["rounds"], spec)


def _chosen(name: str, case: Case, settings: dict[str, Any]) -> tuple[str, ...]:
    """Return the implementations to measure: those that the user chose and that can run here.

    Raises:
        UsageError: there are none.
    """
    known = case.variants or IMPLEMENTATIONS
    wanted = settings["only"]
    if not wanted:
        wanted = tuple(implementation for implementation in known if implementation != "covey-batch")
    if settings["batch"]:
        wanted = (*wanted, "covey-batch")
    supported = set(known)
    if not case.is_stream:
        supported.discard("covey-batch")
    wanted = tuple(implementation for implementation in wanted if implementation in supported)
    if not wanted:
        raise click.UsageError(f"{name} measures {', '.join(known)}")
    chosen = available(wanted, known)
    if not chosen:
        raise click.UsageError("nothing to measure without pyzmq")
    return chosen
