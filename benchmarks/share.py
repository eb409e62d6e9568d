"""Sends one file to many machines: `examples/share.py` with and without multicast, next to uftp (Linux only).

    python -m benchmarks.share
    python -m benchmarks.share --receivers 5 --links 1000 --losses 0 --programs covey --megabytes 50

Every machine is a network namespace on one bridge, and the sender's link has the given speed. With a loss, one receiver
drops that percentage of its frames. The receivers are already waiting, and write to /dev/shm. The time runs from the
start of the sender's command until the last receiver has the file under its final name.

Both programs encrypt, but only covey checks hashes. covey's receivers have the socket buffers of an unprivileged user.
uftp knows its receivers, and has large blocks, short timers, and buffers of 4 MiB if `net.core.rmem_max` allows. It has
no flow control, so it runs at up to two rates, and the table shows the faster run. Without multicast, the file is
smaller, to save time.

Bytes are whole Ethernet frames of all protocols. The sender's CPU time includes the kernel's delivery to the receivers,
which virtual interfaces charge to it. The whole table takes about four minutes on two cores.
"""

from __future__ import annotations

import argparse
import itertools
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from multiprocessing.connection import Connection
from pathlib import Path
from typing import NamedTuple

from benchmarks.fan_out.programs import Covey
from benchmarks.fan_out.workers import Worker, cpu_time_of
from examples import share

import covey
from tests.lan import Host, Lan
from tests.waiting import blocking_until

_NAME = "file.bin"
_TIMEOUT = 60.0
_SETTLE_TIME = 1.0
"""Seconds for the receivers to find each other, or to join their group, before the sender starts."""
_UFTP_BUFFER = 4 << 20
_UFTP_RATES = (0.95, 0.6)
"""uftp's rates to try, as parts of the link's speed. The lower one is tried only if the higher one overloads it."""
_HEADINGS = (
    "receivers",
    "link, Mbit/s",
    "loss, %",
    "program",
    "MB",
    "time, s",
    "% of the link",
    "bytes per byte",
    "sender CPU, s/GB",
    "receiver CPU, s/GB",
)


class Setup(NamedTuple):
    """A network, and the size of the file."""

    receivers: int
    megabits: int
    loss: float
    megabytes: int


class Result(NamedTuple):
    """The figures of one transfer; CPU times are seconds."""

    seconds: float
    wire_bytes: int
    sender_cpu: float
    receiver_cpu: float


class Launch(NamedTuple):
    """The receivers that are running, and the command that sends to them."""

    pids: list[int]
    command: list[str]


Start = Callable[[dict[Host, Path], Path, ExitStack], Launch]
"""Takes each receiver's folder and the file, and starts the receivers."""


async def _fetch(pipe: Connection, folder: Path) -> None:
    sys.stderr = (folder / "log").open("w")
    async with covey.Node() as node:
        pipe.send("ready")
        await share.fetch(node, _NAME, folder / _NAME, None)
        await node.forever()


def _start_covey(folders: dict[Host, Path], file: Path, stack: ExitStack, *, multicast: bool) -> Launch:
    workers = []
    for host, folder in folders.items():
        workers.append(Worker(host, _fetch, folder))
        stack.callback(workers[-1].kill)
    for worker in workers:
        worker.receive()
    prefix = [] if multicast else ["env", "COVEY_MULTICAST=no"]
    command = [*prefix, sys.executable, share.__file__, "share", str(file), "--receivers", str(len(folders))]
    return Launch([worker.pid for worker in workers], command)


def _start_uftp(folders: dict[Host, Path], file: Path, stack: ExitStack, *, kilobits: int) -> Launch:
    ids = [f"0x{number:08x}" for number in range(1, len(folders) + 1)]
    common = f"-I eth0 -B {_UFTP_BUFFER} -x 0".split()
    pids = []
    for uid, (host, folder) in zip(ids, folders.items(), strict=True):
        options = ["-d", "-t", "-U", uid, "-K", "ec:prime256v1", "-D", str(folder)]
        pids.append(_spawn(host, ["uftpd", *common, *options], stack).pid)
    tuning = f"-R {kilobits} -b 1400 -r 0.05:0.02:2 -s 50 -Y aes128-gcm -h sha256 -e ecdh_ecdsa".split()
    return Launch(pids, ["uftp", *common, *tuning, "-H", ",".join(ids), str(file)])


def _spawn(host: Host, command: Sequence[str], stack: ExitStack) -> subprocess.Popen[bytes]:
    process = subprocess.Popen(host.command(command), stderr=subprocess.DEVNULL)
    stack.callback(process.wait)
    stack.callback(process.kill)
    return process


def _shape(lan: Lan, setup: Setup) -> None:
    sender, lossy, *_ = lan.hosts
    sender.shell(f"tc qdisc add dev eth0 root tbf rate {setup.megabits}mbit burst 256k limit 1500k")
    if setup.loss:
        # The port segments first, because a loss would otherwise hit 44 frames at once.
        lan.switch.run(f"ip link set {lossy.links['eth0'].port} gso_max_segs 1")
        rule = f"iifname eth0 numgen random mod 10000 < {round(setup.loss * 100)} drop"
        lossy.shell(
            f"nft 'table ip loss {{ chain input {{ type filter hook input priority 0; {rule}; }}; }}'"
        )


def _wait_for(copies: list[Path], sender: int) -> None:
    def is_complete() -> bool:
        return all(copy.exists() for copy in copies)

    def has_ended() -> bool:
        return os.waitid(os.P_PID, sender, os.WEXITED | os.WNOHANG | os.WNOWAIT) is not None

    blocking_until(lambda: is_complete() or has_ended(), timeout=_TIMEOUT)
    blocking_until(is_complete, timeout=_SETTLE_TIME)


def transfer(start: Start, setup: Setup) -> Result:
    """Send a file once, and check every copy. Raises TimeoutError if a receiver does not get it."""
    with ExitStack() as stack:
        root = Path(stack.enter_context(tempfile.TemporaryDirectory(dir="/dev/shm")))
        lan = stack.enter_context(Lan(setup.receivers + 1))
        _shape(lan, setup)
        sender, *receivers = lan.hosts
        file = root / _NAME
        file.write_bytes(os.urandom(1_000_000) * setup.megabytes)
        folders = {host: Path(tempfile.mkdtemp(dir=root)) for host in receivers}
        copies = [folder / _NAME for folder in folders.values()]
        launch = start(folders, file, stack)
        time.sleep(_SETTLE_TIME)

        receivers_before = sum(map(cpu_time_of, launch.pids))
        began = time.monotonic()
        process = _spawn(sender, launch.command, stack)
        _wait_for(copies, process.pid)
        seconds = time.monotonic() - began
        receiver_cpu = (sum(map(cpu_time_of, launch.pids)) - receivers_before) / setup.receivers
        sender_cpu = cpu_time_of(process.pid)  # It has not been waited for, so its clock still exists.

        wire_bytes = json.loads(sender.shell("tc -s -j qdisc show dev eth0"))[0]["bytes"]
        content = file.read_bytes()
        if any(copy.read_bytes() != content for copy in copies):
            raise ValueError("a copy differs from the file")
        return Result(seconds, wire_bytes, sender_cpu, receiver_cpu)


def _fastest_uftp(setup: Setup) -> Result:
    results = []
    for part in _UFTP_RATES:
        kilobits = round(1000 * setup.megabits * part)
        if results and min(results).seconds < 8000 * setup.megabytes / kilobits + 1:
            break
        with suppress(TimeoutError):  # uftp aborts receivers that it has overloaded.
            results.append(transfer(partial(_start_uftp, kilobits=kilobits), setup))
    if not results:
        raise TimeoutError("uftp has failed at every rate")
    return min(results)


PROGRAMS: dict[str, Callable[[Setup], Result]] = {
    "covey": partial(transfer, partial(_start_covey, multicast=True)),
    "uftp": _fastest_uftp,
    "covey-tcp": partial(transfer, partial(_start_covey, multicast=False)),
}


def _row(name: str, setup: Setup) -> list[object]:
    if name == "covey-tcp":
        setup = setup._replace(megabytes=max(setup.megabytes // (2 * setup.receivers), 1))
    known = [setup.receivers, setup.megabits, f"{setup.loss:g}", name, setup.megabytes]
    try:
        result = PROGRAMS[name](setup)
    except TimeoutError:
        return [*known, "incomplete"]
    gigabytes = setup.megabytes / 1000
    return [
        *known,
        f"{result.seconds:.1f}",
        f"{100 * 8 * setup.megabytes / result.seconds / setup.megabits:.0f}",
        f"{result.wire_bytes / setup.megabytes / 1e6:.2f}",
        f"{result.sender_cpu / gigabytes:.1f}",
        f"{result.receiver_cpu / gigabytes:.1f}",
    ]


def _print_row(cells: Sequence[object]) -> None:
    print("|", " | ".join(map(str, cells)), "|", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    default = "default: %(default)s"
    parser.add_argument("--receivers", type=int, nargs="+", default=[5, 20], help=default)
    parser.add_argument("--links", type=int, nargs="+", default=[200, 1000], help=f"Mbit/s; {default}")
    parser.add_argument("--losses", type=float, nargs="+", default=[0, 1], help=f"percent; {default}")
    parser.add_argument("--programs", nargs="+", choices=PROGRAMS, default=[*PROGRAMS], help=default)
    parser.add_argument("--megabytes", type=int, default=200, help=f"the size of the file; {default}")
    arguments = parser.parse_args()
    if "uftp" in arguments.programs and shutil.which("uftpd") is None:
        parser.error("uftp is missing; run `apt install uftp`, or choose others with --programs")
    Covey()  # The receivers share the modules that this imports.
    _print_row(_HEADINGS)
    _print_row(["---:"] * len(_HEADINGS))
    with tempfile.TemporaryDirectory() as folder:
        os.environ["COVEY_SECRET_FILE"] = f"{folder}/secret"
        covey.Secret.generate().save(f"{folder}/secret")
        for network in itertools.product(arguments.receivers, arguments.links, arguments.losses):
            for name in arguments.programs:
                _print_row(_row(name, Setup(*network, arguments.megabytes)))


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the programs are killed too
    try:
        main()
    except KeyboardInterrupt:
        sys.exit(130)
