"""Measures how the memory of long-running processes grows with short-lived nodes, such as cron jobs.

Each role is a separate process on a host of a test network, which no packet can leave. The mesh has a secret and a
seed. A job announces last words, publishes, calls a service, and leaves. Every third also retains a value. The jobs run
one after the other in a few worker processes, and each worker is killed during its last job.

The first figure is each role's resident memory after the 20 jobs of one minute. The jobs then follow each other as fast
as they can, so the tables that expire hold far more than they would at 20 jobs a minute. The exit status is 1 if a role
has doubled its memory.

The default run takes hours, because working jobs wait for killed ones. `README.md` here has options for minutes.
"""

import argparse
import asyncio
import os
import select
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path

import covey
from covey.mqtt.protocol.packets import field, packet
from tests.lan import Host, Lan, LanUnavailable, isolate

from .cluster.programs import Process, fork, spawn

_SEPARATE = "seed", "member", "subscriber", "provider", "agent", "keeper", "broker"
_COMBINED = "seed+agent+broker", "member", "subscriber+provider+keeper"
_SUBSCRIPTIONS = 200
_TOPICS = 5
"""The subscriber's topics on which jobs publish."""
_FIRST_JOBS = 20
_STEPS = 8
_HTTP_PORT = 8080
_MQTT_PORT = 1883
_PAGE = b"GET /changes HTTP/1.1\r\nHost: localhost\r\n\r\n"


async def _serve(roles: str) -> None:
    async with covey.Node(roles) as node, AsyncExitStack() as stack:
        if "provider" in roles:
            await stack.enter_async_context(node.serve("echo", lambda call: call.value))
        if "keeper" in roles:
            await stack.enter_async_context(node.keeper("jobs/**", Path.home() / "jobs.db"))
        if "subscriber" in roles:
            for number in range(_SUBSCRIPTIONS):
                subscription = node.subscribe(f"jobs/{number}", latest=number % 2 == 0)
                await stack.enter_async_context(subscription.on_message(lambda _message: None))
        await node.forever()


async def _work(node: covey.Node, number: int) -> None:
    topic = f"jobs/{number % _TOPICS}"
    await node.last_words(topic, "failed")
    await node.publish(topic, number, keep=True, wait=True)
    await node.call("echo", number, timeout=30)
    if number % 3 == 0:
        await node.retain("jobs/result", number)
    await node.flush()


async def _meet(node: covey.Node, count: int) -> None:
    """Wait until a job has met all processes that are measured."""
    async with asyncio.timeout(30), node.events() as events:
        while sum(not peer.name.startswith("job-") for peer in node.peers()) < count:
            await anext(events)


async def _live(numbers: range, arguments: argparse.Namespace, at_last: Callable[[], object]) -> None:
    """Run jobs, and call a function before the last one leaves."""
    seed = os.environ["COVEY_SEED"]  # As a plain client of the seed, a job opens no hub of its own.
    for number in numbers:
        async with covey.Node(f"job-{number}", discover="beacon", seeds=(), gossip_connect=seed) as node:
            await _meet(node, len(arguments.processes))
            if number % arguments.work_every == 0:
                await _work(node, number)
            if number == numbers[-1]:
                at_last()


def _run_worker(host: Host, numbers: range, arguments: argparse.Namespace) -> None:
    with host.inside():
        asyncio.run(_live(numbers, arguments, _die))


def _die() -> None:
    os.kill(os.getpid(), signal.SIGKILL)


def _run_jobs(hosts: Sequence[Host], numbers: range, arguments: argparse.Namespace) -> None:
    """Run jobs with one worker on each host at a time."""
    size = arguments.kill_every
    shares = deque(numbers[start : start + size] for start in range(0, len(numbers), size))
    idle = [*hosts]
    workers: dict[int, tuple[Process, Host]] = {}
    try:
        while shares or workers:
            while shares and idle:
                host = idle.pop()
                worker = fork(partial(_run_worker, host, shares.popleft(), arguments))
                workers[worker.output] = worker, host
            for output in select.select(workers, [], [])[0]:
                printed = os.read(output, 1 << 16)
                sys.stderr.buffer.write(printed)
                if not printed:
                    worker, host = workers.pop(output)
                    _stop([worker])
                    idle.append(host)
    finally:
        _stop([worker for worker, _ in workers.values()])


def _stop(processes: Sequence[Process]) -> None:
    for process in processes:
        process.send_signal(signal.SIGKILL)
        os.waitpid(process.pid, 0)
        os.close(process.output)


def _read_for_ever(host: Host, port: int, request: bytes) -> None:
    """Be an open status page or an MQTT client."""
    with host.inside():
        while (client := socket.socket()).connect_ex(("127.0.0.1", port)):
            client.close()
            time.sleep(0.2)
    client.sendall(request)
    while client.recv(1 << 16):
        pass


def _mqtt_session() -> bytes:
    """Return a CONNECT without a keepalive, and a SUBSCRIBE."""
    password = subprocess.check_output([sys.executable, "-m", "covey", "mqtt", "password", "device"]).strip()
    credentials = field(b"device") + field(b"device") + field(password)
    connect = packet(0x10, field(b"MQTT") + b"\x04\xc2\0\0" + credentials)
    return connect + packet(0x82, b"\0\x01" + field(b"jobs/#") + b"\0")


def _command(roles: str, folder: str) -> list[str]:
    """Return the command line of a process. The roles of an agent are its options, and `_serve` plays the others."""
    options = {
        "seed": ["--gossip-bind", "tcp://*:5670"],
        "agent": ["--http", str(_HTTP_PORT), "--dns", "8653"],
        "broker": ["--mqtt"],
    }
    words = [word for role in roles.split("+") for word in options.get(role, ())]
    program = ["covey", "agent", *words] if words else ["benchmarks.growth", "--roles", roles]
    return ["sh", "-c", f'exec "$@" > {folder}/{roles}.log 2>&1', "sh", sys.executable, "-m", *program]


def _megabytes(process: Process) -> float:
    pages = Path(f"/proc/{process.pid}/statm").read_text().split()[1]
    return int(pages) * os.sysconf("SC_PAGE_SIZE") / 1e6


def _print_row(label: str, figures: Sequence[str]) -> None:
    print(f"| {label} | {' | '.join(figures)} |", flush=True)


def _measure(lan: Lan, folder: str, arguments: argparse.Namespace) -> float:
    """Print the table, and return the largest factor of growth."""
    names = arguments.processes
    hosts = {role: host for name, host in zip(names, lan.hosts, strict=False) for role in name.split("+")}
    variables = {
        "COVEY_SECRET_FILE": f"{folder}/secret",
        "COVEY_STATE_DIR": folder,
        "HOME": folder,
        "COVEY_SEED": hosts["seed"].address,
    }
    covey.Secret.generate().save(variables["COVEY_SECRET_FILE"])
    os.environ.update(variables)
    roles = [spawn(host, _command(name, folder)) for name, host in zip(names, lan.hosts, strict=False)]
    clients = [
        fork(partial(_read_for_ever, hosts["agent"], _HTTP_PORT, _PAGE)),
        fork(partial(_read_for_ever, hosts["broker"], _MQTT_PORT, _mqtt_session())),
    ]
    try:
        _print_row("MB after so many jobs", names)
        print("| --- |" + " ---: |" * len(names))
        time.sleep(arguments.settle)
        rows = []
        started = 0
        with lan.hosts[-1].inside():  # The workers then inherit all modules that a job imports.
            asyncio.run(_live(range(1), arguments, lambda: None))
        for total in [_FIRST_JOBS, *(arguments.jobs * step // _STEPS for step in range(1, _STEPS + 1))]:
            _run_jobs(lan.hosts[len(names) :], range(started, total), arguments)
            started = total
            rows.append([*map(_megabytes, roles)])
            _print_row(f"{total:,}", [f"{size:.0f}" for size in rows[-1]])
        if not all(map(_megabytes, [*roles, *clients])):
            logs = (Path(folder, f"{name}.log").read_text()[-1000:] for name in names)
            sys.exit("a process has ended:\n" + "\n".join(logs))
    finally:
        _stop([*roles, *clients])
    factors = [last / first for first, last in zip(rows[0], rows[-1], strict=True)]
    _print_row("factor", [f"{factor:.2f}" for factor in factors])
    return max(factors)


def _parse(argv: Sequence[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.growth",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    add("--jobs", type=int, default=20_000, help="the nodes that come and go (default: %(default)s)")
    add(
        "--work-every",
        type=int,
        default=1,
        metavar="N",
        help="let only each Nth job work; the others only meet",
    )
    add("--kill-every", type=int, default=5, metavar="N", help="kill each Nth job (default: %(default)s)")
    add("--workers", type=int, default=2, help="the jobs that run at once (default: %(default)s)")
    add("--settle", type=float, default=60, help="seconds before the first job (default: %(default)s)")
    add("--combine", action="store_true", help="let three processes play all roles")
    add("--roles", help=argparse.SUPPRESS)
    arguments = parser.parse_args(argv)
    arguments.processes = _COMBINED if arguments.combine else _SEPARATE
    if arguments.jobs < _STEPS * _FIRST_JOBS or arguments.settle < 0:
        parser.error(f"--jobs must be at least {_STEPS * _FIRST_JOBS}, and --settle must not be negative")
    if min(arguments.workers, arguments.work_every, arguments.kill_every) < 1:
        parser.error("--workers, --work-every and --kill-every must be positive")
    return arguments


def main(argv: Sequence[str] | None = None) -> int:
    """Run the benchmark, print the table, and return the exit status."""
    arguments = _parse(argv)
    if arguments.roles:
        asyncio.run(_serve(arguments.roles))
        return 0
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        isolate()
        for name in [name for name in os.environ if name.startswith("COVEY_") and "TEST" not in name]:
            del os.environ[name]
        with (
            tempfile.TemporaryDirectory() as folder,
            Lan(len(arguments.processes) + arguments.workers) as lan,
        ):
            return int(_measure(lan, folder, arguments) >= 2)
    except LanUnavailable as error:
        sys.exit(str(error))
    except KeyboardInterrupt:
        return 130


if __name__ == "__main__":
    sys.exit(main())
