"""Runs measurements sequentially, interleaving the implementations."""

import importlib.util
import os
from asyncio.subprocess import Process
from collections.abc import Callable
from contextlib import AsyncExitStack
from dataclasses import replace
from typing import Any

from covey.errors import CoveyError
from covey.tools import children
from covey.util import timers
from covey.util.unexpected import run_until_one_ends

from .plan import Plan
from .report import Summary, summarise
from .spec import IMPLEMENTATIONS, PYZMQ, WorkerSpec

PROFILE_SECONDS = 60.0
"""Seconds that a worker may take to write its profile."""
WORKER = "covey.tools.bench.worker"


class BenchFailed(CoveyError):
    """A worker produced no result."""

    def __init__(self, spec: WorkerSpec, reason: str) -> None:
        super().__init__(f"bench {spec.case} with {spec.implementation}: {reason}")
        self.spec = spec
        self.reason = reason


def available(wanted: tuple[str, ...], known: tuple[str, ...] = IMPLEMENTATIONS) -> tuple[str, ...]:
    """Return the requested implementations that can run here, in the order of `known`."""
    missing = set() if has_pyzmq() else set(PYZMQ)
    if importlib.util.find_spec("zenoh") is None:
        missing.add("zenoh")
    return tuple(name for name in known if name in wanted and name not in missing)


def has_pyzmq() -> bool:
    """Return whether pyzmq is installed."""
    return importlib.util.find_spec("zmq") is not None


async def run_case(plan: Plan, report: Callable[[str], None]) -> Summary:
    """Run every round and return the summary; `report` receives a progress line for each run.

    The order rotates each round, so that no implementation always gets a warm or a cold machine.

    Raises:
        BenchFailed: a worker died or hung.
    """
    figures: dict[str, list[float]] = {implementation: [] for implementation in plan.implementations}
    details: dict[str, dict[str, float]] = {}
    for number in range(plan.rounds):
        offset = number % len(plan.implementations)
        for implementation in plan.implementations[offset:] + plan.implementations[:offset]:
            report(f"{plan.name}: round {number + 1} of {plan.rounds}, {implementation}")
            spec = replace(plan.spec, implementation=implementation)
            outcome = await measure(spec, has_client=plan.case.client is not None)
            figures[implementation].append(outcome["result"])
            details[implementation] = outcome["details"]
    return summarise(plan, figures, details)


async def measure(spec: WorkerSpec, *, has_client: bool, timeout_margin: float = 60.0) -> dict[str, Any]:
    """Start the workers for one run, return the first result, and terminate them.

    The run counts as hung `timeout_margin` seconds after the measurement should have ended.
    """
    workers: list[Process] = []
    try:
        async with timers.timeout(timeout_margin + 4 * spec.seconds), AsyncExitStack() as stack:
            workers.append(await _start(spec, stack))
            if has_client:
                rendezvous = (await children.read_json(workers[0], "rendezvous"))["rendezvous"]
                workers.append(await _start(replace(spec, role="client", rendezvous=rendezvous), stack))
            return await _first_result(workers)
    except children.ChildFailed as failure:
        raise BenchFailed(spec, str(failure)) from None
    except TimeoutError:
        errors = [error for worker in workers if (error := await children.last_error_line(worker))]
        raise BenchFailed(spec, "; ".join(["timed out waiting for a result", *errors])) from None


async def _start(spec: WorkerSpec, stack: AsyncExitStack) -> Process:
    process = await children.start(WORKER)
    if spec.profile:
        path = os.path.join(spec.profile, f"{spec.case}-{spec.implementation}-{spec.role}.prof")
        spec = replace(spec, profile=path)
        stack.push_async_callback(children.terminate, process, PROFILE_SECONDS)
    else:
        stack.push_async_callback(children.kill, process)
    children.send_line(process, spec.to_json())
    return process


async def _first_result(workers: list[Process]) -> dict[str, Any]:
    """Return the first result from any worker; fail if one exits first."""
    return await run_until_one_ends(*(children.read_json(worker, "result") for worker in workers))
