"""The operations. Each returns whether its result is right, or a check that runs once the state has ended."""

import asyncio
import contextlib
import io
import json
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

import covey
from covey.tools.commands import members, pub, remove
from covey.tools.roster.certified_survey import survey_with
from covey.util import timeouts
from tests.simulation.commands import run_command

from . import roles

STATES = {"well": 0.0, "block": 15.0, "stop": 15.0, "cable": 8.0, "wall": 0.0}
"""The seconds for which each state lasts. A firewall stays."""
BUSY_STATES = ("block", "stop")
_LARGE = bytes(2_000_000)


@dataclass(frozen=True)
class Row:
    """An operation, and the cells in which it is played.

    Attributes:
        role: what the worker and its twin do.
        is_for_all: whether the operation needs a twin too.
        is_lossless: whether the manual promises that a busy member "is late, but loses nothing".
        is_command: whether the operation starts its own node, and so gets a host instead.
        is_paired: whether the members with a secret have a list of members.
        begins_state: whether the operation decides when the state begins.
        start: the seconds into the state at which a new job starts.
    """

    operation: Callable
    role: Callable
    who: tuple = ("needed", "other")
    states: tuple = tuple(STATES)
    meetings: tuple = ("met", "new")
    trusts: tuple = ("secret", "authority")
    is_for_all: bool = False
    is_lossless: bool = False
    is_command: bool = False
    is_paired: bool = False
    begins_state: bool = False
    start: float = 2.0


ROWS = {}


def row(role, **options):
    def register(operation):
        ROWS[operation.__name__.rstrip("_")] = Row(operation, role, **options)
        return operation

    return register


# -- topics


@row(roles.subscriber, is_for_all=True, is_lossless=True)
async def publish(cell, node):
    await node.publish("jobs/done", "one")
    return cell.have_all_received


@row(roles.subscriber, is_for_all=True, is_lossless=True)
async def publish_wait(cell, node):
    await node.publish("jobs/done", "one", wait=True)
    return cell.have_all_received


@row(roles.subscriber, is_for_all=True, is_lossless=True)
async def flush(cell, node):
    await node.publish("jobs/done", "one")
    await node.flush()
    cell.kills_job = True  # Otherwise leaving would deliver what `flush` has not.
    return cell.have_all_received


@row(roles.subscriber, who=("needed",), meetings=("met",), is_lossless=True, begins_state=True)
async def upload(cell, node):
    await _begin_upload(cell, node)
    await node.flush()
    cell.kills_job = True
    return cell.have_all_received


@row(roles.subscriber, who=("needed",), states=(*BUSY_STATES, "cable"), meetings=("met",), begins_state=True)
async def upload_to_dying(cell, node):
    cell.kill_worker_after(5)
    return await upload(cell, node)


@row(roles.subscriber, who=("needed",), states=BUSY_STATES, meetings=("met",), begins_state=True)
async def upload_to_restarting(cell, node):
    cell.restart_worker_after(3)
    return await upload(cell, node)


@row(roles.subscriber, who=("needed",), states=("well",), meetings=("met",), begins_state=True)
async def upload_to_leaving(cell, node):
    await node.wait_subscribed("jobs/done")
    cell.begin_state()
    await cell.worker.exit()
    await node.publish("jobs/done", "one", wait=True)
    await node.flush()
    return cell.have_all_received


@row(roles.subscriber, who=("needed",), states=(*BUSY_STATES, "cable"), meetings=("met",), begins_state=True)
async def upload_with_timeout(cell, node):
    await _begin_upload(cell, node)
    await node.flush(timeout=2)
    return cell.have_all_received


@row(roles.subscriber, who=("needed",), states=(*BUSY_STATES, "cable"), meetings=("met",), begins_state=True)
async def upload_with_sigterm(cell, node):
    await _begin_upload(cell, node)
    await node.__aexit__(SystemExit, SystemExit(143), None)
    return cell.have_all_received


async def _begin_upload(cell, node):
    await node.wait_subscribed("jobs/done")
    cell.begin_state()
    await node.publish("jobs/done", "one", wait=True)


@row(roles.subscriber, who=("needed",), states=BUSY_STATES)
async def publish_to_dying(cell, node):
    cell.kill_worker_after(5)
    return await publish(cell, node)


@row(roles.subscriber, who=("needed",), states=BUSY_STATES)
async def flush_to_dying(cell, node):
    cell.kill_worker_after(5)
    return await flush(cell, node)


@row(roles.subscriber, meetings=("new",), is_for_all=True, is_lossless=True, is_command=True)
async def covey_pub(cell, host):
    output = io.StringIO()
    with contextlib.redirect_stdout(output), contextlib.redirect_stderr(output):
        status = await run_command(host, pub, "jobs/done", "one", **cell.options("job"))
    if status or "missing" in output.getvalue():
        cell.reports.append(f"status {status}: {output.getvalue()}")
    return cell.have_all_received


@row(roles.subscriber, is_for_all=True)
async def last_words(cell, node):
    await node.last_words("jobs/status", "one")
    await asyncio.sleep(1)
    cell.kills_job = True
    return cell.have_all_received


# -- whispers and shouts


@row(roles.listener, is_lossless=True)
async def whisper(cell, node):
    await node.whisper("worker", b"one")
    return cell.have_all_received


@row(roles.listener, who=("needed",), states=BUSY_STATES)
async def whisper_to_dying(cell, node):
    cell.kill_worker_after(5)
    return await whisper(cell, node)


@row(roles.listener, is_for_all=True)
async def shout(cell, node):
    await node.wait_settled()
    await node.shout("crew", b"one")
    return cell.have_all_received


# -- services


@row(roles.provider)
async def call(cell, node):
    return await node.call("echo", 4) == 4


@row(roles.provider, who=("needed",), states=BUSY_STATES)
async def call_to_dying(cell, node):
    cell.kill_worker_after(5)
    return await call(cell, node)


@row(roles.provider)
async def stream(cell, node):
    async with node.stream("count") as items:
        return [item async for item in items] == [0, 1, 2]


@row(roles.provider)
async def map_(cell, node):
    results = [result async for result in node.map("echo", range(3))]
    cell.reports += [f"{one.worker}: {one.error!r}" for one in results if one.error]
    return sorted(one.value for one in results if not one.error) == [0, 1, 2]


@row(roles.provider, is_for_all=True)
async def call_all(cell, node):
    results = [result async for result in node.call_all("echo", 4)]
    cell.reports += [f"{one.worker}: {one.error!r}" for one in results if one.error]
    return {one.worker for one in results if one.value == 4} == cell.wanted


@row(roles.idle, meetings=("met",), is_lossless=True, begins_state=True)
async def answer_back(cell, node):
    began = asyncio.Event()

    async def answer(_call):
        await _begin_state(cell, began)
        return _LARGE

    async def ask(worker):
        return await worker.call("job", timeout=60) == _LARGE

    return await _answer_and_end(cell, node, answer, ask, began)


@row(roles.idle, meetings=("met",), is_lossless=True, begins_state=True)
async def stream_back(cell, node):
    began = asyncio.Event()

    async def answer(_call):
        await _begin_state(cell, began)
        for _ in range(4):
            yield _LARGE[:25_000]

    async def ask(worker):
        async with worker.stream("job", timeout=60) as items:
            return len([item async for item in items]) == 4

    return await _answer_and_end(cell, node, answer, ask, began)


async def _begin_state(cell, began):
    cell.begin_state()
    began.set()
    await asyncio.sleep(0.1)


async def _answer_and_end(cell, node, handler, ask, began):
    """Let the worker call the job, which ends as soon as its handler has."""

    async def caller():
        try:
            if await ask(cell.worker.node):
                cell.receivers.add("worker")
        except covey.CoveyError as error:
            cell.reports.append(f"worker gets {type(error).__name__}: {error}")

    async with node.serve("job", handler):
        await asyncio.sleep(0.5)
        cell.worker.run(caller())
        await began.wait()
    return cell.have_all_received


@row(roles.offerer, is_for_all=True)
async def find(cell, node):
    found = {instance.machine for instance in await node.find("web")}
    hides_evasive_peer = cell.was_met and found == {"twin"}
    return found == cell.wanted or hides_evasive_peer


# -- state


@row(roles.holder, is_for_all=True)
async def get(cell, node):
    return {message.topic.removeprefix("state/") for message in await node.get("state/")} == cell.wanted


@row(roles.holder)
async def current(cell, node):
    return await node.current("state/worker") is not None


@row(roles.idle, who=("other",), states=("well", *BUSY_STATES))
async def current_unset(cell, node):
    return await node.current("state/unset") is None


@row(roles.keeper)
async def current_stored(cell, node):
    return await node.current("house/level") is not None


@row(roles.keeper, states=("well", "cable"), meetings=("new",), start=6.0)
async def current_lost(cell, node):
    return await current_stored(cell, node)


@row(roles.keeper, who=("needed",), states=BUSY_STATES)
async def current_of_dying(cell, node):
    cell.kill_worker_after(3)
    return await current_stored(cell, node)


@row(roles.keeper)
async def retain(cell, node):
    await node.retain("house/level", 8)
    return partial(cell.is_stored, "house/level", 8)


@row(roles.keeper)
async def clear(cell, node):
    await node.clear("house/level")
    return partial(cell.is_stored, "house/level", None)


@row(roles.keeper, is_lossless=True)
async def forget(cell, node):
    await node.forget("house/mine")
    return partial(cell.is_stored, "house/mine", None)


# -- files


@row(roles.inbox, is_for_all=True)
async def send_files(cell, node):
    (cell.folder / "model").write_bytes(b"weights")
    results = await covey.send_files(node, cell.folder / "model")
    cell.reports += [f"{one.machine}: {one.error}" for one in results if one.outcome == "failed"]
    return all((cell.folder / f"inbox-{name}" / "model").exists() for name in cell.wanted)


# -- the list of members

_LIST_COMMAND = {
    "who": ("needed",),
    "meetings": ("new",),
    "trusts": ("secret",),
    "is_command": True,
    "is_paired": True,
}


@row(roles.idle, **_LIST_COMMAND)
async def covey_members(cell, host):
    _, records, _ = await _run_for_json(cell, host, members)
    states = {record["name"]: record["state"] for record in records}
    is_seen = states["worker"] != "not running" or cell.is_undetectable
    return is_seen and states["laptop"] == "not running"


@row(roles.idle, who=("needed",), meetings=("new",), trusts=("authority",))
async def certified_members(cell, node):
    seen = await survey_with(node, timeouts.Default(2))
    return seen.activity(cell.worker.node.public_key) != "not running" or cell.is_undetectable


@row(roles.idle, **_LIST_COMMAND)
async def covey_remove(cell, host):
    """Remove the worker's machine, and all others that are off."""
    off = ("laptop",) if "idle" in cell.world.hosts else ("laptop", "idle")
    status, _, errors = await _run_for_json(cell, host, remove, "--yes", "worker", *off)
    return status == 0 and "missing" not in errors


@row(roles.idle, **_LIST_COMMAND)
async def covey_remove_another(cell, host):
    _, (report,), _ = await _run_for_json(cell, host, remove, "--yes", "laptop")
    cell.reports += [f"still admitted by {entry['name']}" for entry in report["still_admitted_by"]]
    return "worker" in [entry["name"] for entry in report["stored_by"]]


async def _run_for_json(cell, host, module, *arguments):
    """Return a command's status, its records and its standard error."""
    with (
        contextlib.redirect_stdout(io.StringIO()) as output,
        contextlib.redirect_stderr(io.StringIO()) as errors,
    ):
        status = await run_command(host, module, *arguments, "--json", **cell.options("job"))
    return status, [json.loads(line) for line in output.getvalue().splitlines()], errors.getvalue()
