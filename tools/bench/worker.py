"""A benchmark worker: `python -m covey.tools.bench.worker`, which reads its spec from standard input."""

import asyncio
import os
import signal
import sys
import threading

from covey.tools.bench import cases
from covey.tools.bench.sockets import sockets_for, without_await
from covey.tools.bench.spec import BLOCKING, ProgressReporter, WorkerSpec

MAX_LIFETIME = 120
"""A worker always exits after this many seconds plus four times the measurement time."""


def main() -> None:
    """Run the role in the spec; the runner ends the process when it has the result."""
    spec = WorkerSpec.from_json(sys.stdin.readline())
    # If the runner dies without terminating this process, it must not keep sending forever.
    watchdog = threading.Timer(MAX_LIFETIME + 4 * spec.seconds, os._exit, [1])
    watchdog.daemon = True
    watchdog.start()
    if not spec.profile:
        _run_role(spec)
    else:
        _profile_role(spec)
    threading.Event().wait()


def _profile_role(spec: WorkerSpec) -> None:
    """Run the role, and write its profile on SIGTERM, which may come before or after the role has ended."""
    import cProfile

    def write_and_exit(*_: object) -> None:
        profile.dump_stats(spec.profile)
        os._exit(0)  # An exception would be lost if the signal has interrupted a finalizer.

    profile = cProfile.Profile()
    signal.signal(signal.SIGTERM, write_and_exit)
    profile.runcall(_run_role, spec)


def _run_role(spec: WorkerSpec) -> None:
    blocks = spec.implementation in BLOCKING
    module = without_await(cases) if blocks else cases
    case = module.CASES[spec.case]
    role = case.server if spec.role == "server" else case.client
    if blocks:
        role(sockets_for(spec), spec, ProgressReporter())
    else:
        asyncio.run(_await(role, spec))


async def _await(role: cases.Role, spec: WorkerSpec) -> None:
    await role(sockets_for(spec), spec, ProgressReporter())


if __name__ == "__main__":
    main()
