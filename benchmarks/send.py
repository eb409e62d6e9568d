"""Puts files on many machines with `covey send`, uftp and rsync (Linux only).

    python -m benchmarks.send
    python -m benchmarks.send --cases plain --receivers 2 3 20 --programs covey
    python -m benchmarks.send --cases plain --link 1000 --megabytes 500

Every machine is a network namespace on one bridge, and can send at the speed of `--link`. The receivers are already
waiting. The cases are:

    plain         one file
    no-multicast  the network drops multicast
    loss          one receiver drops 1% of its frames
    slow          one receiver's port has a fifth of the speed
    stopped       one receiver is stopped after 30% of the data
    killed        one receiver is killed then
    late          one receiver starts only then
    small-files   a folder of `--files` files
    changed       that folder again, with new times, and new content in 2% of its files
    unchanged     that folder again

The time runs from the start of the sender's command until all receivers without a fault have the content, which is then
compared with the source. The copies' time begins with the first 200 kB instead, and is divided by the time that the
data alone takes on the link, so headers make 1.04 the best possible. Bytes are the sender's Ethernet frames of all
protocols. The sender's CPU time includes its start, its hashing, and the kernel's delivery to the receivers, which
virtual interfaces charge to it. Memory is the peak resident size of the sender and of a receiver; rsync has several
processes, and so no such figures.

covey and uftp encrypt, and rsync sends one unencrypted copy to each daemon at once. uftp knows its receivers, and has
large blocks, short timers, and buffers of 4 MiB if `net.core.rmem_max` allows. It has no flow control, so it runs at
95% of the link, and at 60% if that is slow; the table shows the faster run.

A second table has one figure for each of these cases. They have their own sizes and links, and omit uftp:

    large-again   1 GB is unchanged: the bytes that each end reads, including its own program
    many-again    50,000 small files are unchanged, and then one has changed: the CPU time of both ends
    slow-source   a new machine gets 40 MB next to a complete one that can send 10 Mbit/s, and then alone
    slow-uplinks  three machines that can receive 100 Mbit/s and send 10 get 60 MB from a sender with 1 Gbit/s
    many-changed  100,000 small files have changed: the receiver's CPU time while it renames them, and in all
    exclude       6,000 files lie next to 60,000 that 100 patterns exclude: the sender's CPU time, and that without them
    keep          ten machines appear next to a sender with `--keep` and 60 MB: the time, and its CPU time at rest
    bwlimit       600 MB go to one machine at half of 1 Gbit/s: the rate, and the sender's CPU time

`large-again`, `many-again` and `many-changed` use `--disk`, because covey remembers no hashes for files in memory. The
last three cases are for covey alone. `--scale` multiplies the bytes and the files of all cases in this table.
"""

import argparse
import itertools
import json
import math
import os
import random
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import NamedTuple, Protocol

from benchmarks.fan_out.workers import cpu_time_of

import covey
from tests.lan import Host, Lan
from tests.waiting import blocking_until

CASES = (
    "plain",
    "no-multicast",
    "loss",
    "slow",
    "stopped",
    "killed",
    "late",
    "small-files",
    "changed",
    "unchanged",
)
_FOLDER_CASES = ("small-files", "changed", "unchanged", "many-again", "many-changed", "exclude")
_FAULT_CASES = ("slow", "stopped", "killed", "late")
_NAME = "data"
_FIRST_DATA = 200_000
_SETTLE_TIME = 8.0
"""Seconds for the receivers to finish their start. A node of covey imports its last modules after about four."""
_ENDING_TIME = 1.0
_REAPING_TIME = 0.2
"""Seconds for rsync's daemon to collect its child, whose CPU time counts only then."""
_AGING_TIME = 3.5
"""Seconds after which covey trusts the times of a file."""
_SLOW_UPLINK = 10
_PATTERNS = 100
_REST_TIME = 3.0
_UFTP_OPTIONS = ("-I", "eth0", "-B", str(4 << 20), "-x", "0")
_UFTP_RATES = (0.95, 0.6)
_HEADINGS = (
    "case",
    "receivers",
    "program",
    "time, s",
    "copies' time",
    "bytes per byte",
    "sender CPU, s/GB",
    "receiver CPU, s/GB",
    "memory, MB",
)


class Setup(NamedTuple):
    """A network, and what is sent."""

    case: str
    receivers: int
    megabits: int
    megabytes: int
    files: int
    folder: str

    @property
    def copy_time(self) -> float:
        """The seconds that the data takes on the link."""
        return 8 * self.megabytes / self.megabits


class Result(NamedTuple):
    """The figures of one transfer; times are seconds, and memory is in bytes."""

    seconds: float
    sending_seconds: float
    wire_bytes: int
    sender_cpu: float
    receiver_cpu: float
    sender_memory: int
    receiver_memory: int
    sender_read: int
    receiver_read: int
    renaming_cpu: float


class Program(Protocol):
    """The commands of a program that is compared."""

    def receiver(self, number: int, inbox: Path) -> list[str]:
        """Return the command of a receiver."""

    def sender(self, source: Path, hosts: Sequence[Host]) -> list[str]:
        """Return the command that sends to these receivers."""

    def is_ready(self, log: Path) -> bool:
        """Whether a receiver with this output needs no more than `_SETTLE_TIME`."""


class Covey(NamedTuple):
    """`covey send` with some options, and `covey receive`."""

    options: Sequence[str] = ()

    def receiver(self, number: int, inbox: Path) -> list[str]:
        """Implement `Program.receiver`."""
        return [sys.executable, "-m", "covey", "receive", str(inbox), "--name", f"machine{number}"]

    def sender(self, source: Path, hosts: Sequence[Host]) -> list[str]:
        """Implement `Program.sender`."""
        options = self.options or ["--count", str(len(hosts))]
        return [sys.executable, "-m", "covey", "send", str(source), *options]

    def is_ready(self, log: Path) -> bool:
        """Implement `Program.is_ready`."""
        return "waiting for files" in log.read_text()


class Uftp(NamedTuple):
    """uftp at a rate in kbit/s."""

    rate: int

    def receiver(self, number: int, inbox: Path) -> list[str]:
        """Implement `Program.receiver`."""
        options = ["-d", "-t", "-U", f"0x{number + 1:08x}", "-K", "ec:prime256v1", "-D", str(inbox)]
        return ["uftpd", *_UFTP_OPTIONS, *options]

    def sender(self, source: Path, hosts: Sequence[Host]) -> list[str]:
        """Implement `Program.sender`."""
        ids = ",".join(f"0x{number + 1:08x}" for number in range(len(hosts)))
        tuning = f"-R {self.rate} -b 1400 -r 0.05:0.02:2 -s 50 -Y aes128-gcm -h sha256 -e ecdh_ecdsa".split()
        return ["uftp", *_UFTP_OPTIONS, *tuning, "-H", ids, str(source)]

    def is_ready(self, log: Path) -> bool:
        """Implement `Program.is_ready`."""
        return True


class Rsync:
    """One rsync for each receiver's daemon."""

    def receiver(self, number: int, inbox: Path) -> list[str]:
        """Implement `Program.receiver`."""
        settings = inbox.with_suffix(".conf")
        account = f"uid = {os.getuid()}\ngid = {os.getgid()}\n"
        settings.write_text(
            f"use chroot = no\n{account}log file = /dev/null\n[in]\npath = {inbox}\nread only = no\n"
        )
        return ["rsync", "--daemon", "--no-detach", f"--config={settings}"]

    def sender(self, source: Path, hosts: Sequence[Host]) -> list[str]:
        """Implement `Program.sender`."""
        script = 'source=$1; shift; for address; do rsync -a "$source" "$address::in" & done; wait'
        return ["sh", "-c", script, "sh", str(source), *(host.address for host in hosts)]

    def is_ready(self, log: Path) -> bool:
        """Implement `Program.is_ready`."""
        return True


def _write_source(source: Path, setup: Setup, *, changes: float = 0.0) -> None:
    """Write the file or the folder. Only the share `changes` of its files differs between two calls."""
    if setup.case not in _FOLDER_CASES:
        with source.open("wb") as file:
            for _ in range(setup.megabytes):
                file.write(os.urandom(1_000_000))
        return
    content = random.Random(1)
    choice = random.Random(2)
    for number in range(setup.files):
        path = source / str(number // 50) / str(number)
        path.parent.mkdir(parents=True, exist_ok=True)
        data = content.randbytes(content.randrange(2_000_000 * setup.megabytes // setup.files))
        path.write_bytes(os.urandom(len(data)) if choice.random() < changes else data)


def _shape(lan: Lan, setup: Setup) -> None:
    victim = lan.hosts[-1]
    port = victim.links["eth0"].port
    uplinks = [setup.megabits] * len(lan.hosts)
    if setup.case == "slow-source":
        uplinks[-1] = _SLOW_UPLINK
    if setup.case == "slow-uplinks":
        uplinks = [10 * setup.megabits] + [_SLOW_UPLINK] * setup.receivers
        for host in lan.hosts[1:]:
            limit = f"rate {setup.megabits}mbit burst 128k limit 1000k"
            lan.switch.run(f"tc qdisc add dev {host.links['eth0'].port} root tbf {limit}")
    for host, megabits in zip(lan.hosts, uplinks, strict=True):
        host.shell(f"tc qdisc add dev eth0 root tbf rate {megabits}mbit burst 256k limit 1500k")
        if setup.case == "no-multicast":
            _drop(host, "ip daddr 224.0.0.0/4")
    if setup.case == "slow":
        lan.switch.run(
            f"tc qdisc add dev {port} root tbf rate {setup.megabits * 200}kbit burst 128k limit 1000k"
        )
    if setup.case == "loss":
        # The port segments first, because a loss would otherwise hit 44 frames at once.
        lan.switch.run(f"ip link set {port} gso_max_segs 1")
        _drop(victim, "iifname eth0 numgen random mod 100 < 1")


def _drop(host: Host, match: str) -> None:
    host.shell(
        f"nft 'table ip loss {{ chain input {{ type filter hook input priority 0; {match} drop; }}; }}'"
    )


def _spawn(host: Host, command: Sequence[str], log: Path, stack: ExitStack) -> int:
    """Start a program, and return its process ID. It is not waited for before the end, so its figures stay readable."""
    with log.open("w") as output:
        process = subprocess.Popen(
            host.command(command), stdin=subprocess.DEVNULL, stdout=output, stderr=output, process_group=0
        )
    stack.callback(process.wait)
    stack.callback(os.killpg, process.pid, signal.SIGKILL)
    return process.pid


def _has_ended(pid: int) -> bool:
    return os.waitid(os.P_PID, pid, os.WEXITED | os.WNOHANG | os.WNOWAIT) is not None


def _cpu_time(pid: int) -> float:
    """Return the CPU seconds of a process, and of its children that have ended."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return cpu_time_of(pid) + (int(fields[13]) + int(fields[14])) / os.sysconf("SC_CLK_TCK")


def _peak_memory(pid: int) -> int:
    """Return the peak resident size of a process, or 0 if it has ended."""
    _, found, rest = Path(f"/proc/{pid}/status").read_text().partition("VmHWM:")
    return 1024 * int(rest.split()[0]) if found else 0


def _bytes_read(pid: int) -> int:
    """Return what a process, and its children that have ended, have read from files or their cache."""
    return int(Path(f"/proc/{pid}/io").read_text().partition("rchar:")[2].split()[0])


def _bytes_sent(pid: int) -> int:
    """Return roughly what the host of a process has sent. That is cheap to poll, but omits most headers."""
    return int(Path(f"/proc/{pid}/net/dev").read_text().partition("eth0:")[2].split()[8])


class _Run:
    """The machines of one measurement."""

    def __init__(self, program: Program, setup: Setup, stack: ExitStack) -> None:
        self._program = program
        self._setup = setup
        self._stack = stack
        self._root = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=setup.folder)))
        lan = stack.enter_context(Lan(setup.receivers + 1))
        _shape(lan, setup)
        self._sender, *self._hosts = lan.hosts
        self._observer = _spawn(self._sender, ["sleep", "infinity"], self._root / "observer.log", stack)
        self.source = self._root / _NAME
        _write_source(self.source, setup)
        waiting = {"late": setup.receivers - 1, "keep": 1}.get(setup.case, setup.receivers)
        self._pids = [self._start_receiver(number) for number in range(waiting)]
        logs = [self._root / f"{number}.log" for number in range(len(self._pids))]
        blocking_until(lambda: all(map(program.is_ready, logs)), timeout=120)
        time.sleep(_SETTLE_TIME)

    def _start_receiver(self, number: int) -> int:
        inbox = self._root / str(number)
        inbox.mkdir()
        command = self._program.receiver(number, inbox)
        return _spawn(self._hosts[number], command, inbox.with_suffix(".log"), self._stack)

    def _cause_fault(self) -> None:
        if self._setup.case == "late":
            self._start_receiver(self._setup.receivers - 1)
        elif self._setup.case != "slow":
            os.killpg(self._pids[-1], signal.SIGSTOP if self._setup.case == "stopped" else signal.SIGKILL)

    def remove_first_copy(self) -> None:
        """Make the first receiver a new machine."""
        shutil.rmtree(self._root / "0" / ".covey" / _NAME, ignore_errors=True)
        copy = self._root / "0" / _NAME
        if copy.is_dir():
            shutil.rmtree(copy)
        else:
            copy.unlink()

    def keep_sending(self) -> tuple[float, float]:
        """Start the other receivers once the first has a copy from `covey send --keep`.

        Returns:
            The seconds until all have theirs, and the sender's CPU seconds per second afterwards.
        """
        copies = [self._root / str(number) / _NAME for number in range(self._setup.receivers)]
        command = Covey(["--keep"]).sender(self.source, self._hosts)
        pid = _spawn(self._sender, command, self._root / "sender.log", self._stack)
        blocking_until(copies[0].exists, timeout=120, interval=0.02)
        began = time.monotonic()
        for number in range(1, len(copies)):
            self._start_receiver(number)
        blocking_until(lambda: all(copy.exists() for copy in copies), timeout=120, interval=0.02)
        seconds = time.monotonic() - began
        time.sleep(_REST_TIME)
        before = _cpu_time(pid)
        time.sleep(_REST_TIME)
        return seconds, (_cpu_time(pid) - before) / _REST_TIME

    def send(self, program: Program | None = None) -> Result:
        """Send the source, and check the copies. Raises TimeoutError if a receiver without a fault lacks it."""
        setup = self._setup
        has_fault = setup.case in _FAULT_CASES
        healthy = self._pids[: setup.receivers - has_fault]
        copies = [self._root / str(number) / _NAME for number in range(len(healthy))]
        had_copies = all(copy.exists() for copy in copies)
        receiver_cpu = sum(map(_cpu_time, healthy))
        read_before = _bytes_read(healthy[0])
        journal = self._root / "0" / ".covey" / _NAME / "journal"
        renaming: list[float] = []
        sent_before = _bytes_sent(self._observer)
        frames_before = self._frame_bytes()
        began = time.monotonic()
        sending_since = began
        memory = 0
        command = (program or self._program).sender(self.source, self._hosts)
        pid = _spawn(self._sender, command, self._root / "sender.log", self._stack)

        def is_complete() -> bool:
            nonlocal sending_since, has_fault, memory
            sent = _bytes_sent(self._observer) - sent_before
            memory = max(memory, _peak_memory(pid))
            if journal.exists():
                renaming.append(_cpu_time(healthy[0]))
            if sent < _FIRST_DATA:
                sending_since = time.monotonic()
            if has_fault and sent > 300_000 * setup.megabytes:
                has_fault = False
                self._cause_fault()
            # A file gets its name when it is complete, but only covey does that for a folder.
            is_first_file = setup.case not in _FOLDER_CASES and not had_copies
            return _has_ended(pid) or (is_first_file and all(copy.exists() for copy in copies))

        blocking_until(
            is_complete,
            timeout=120 + 4 * setup.receivers * setup.copy_time + setup.files / 100,
            interval=0.02,
        )
        blocking_until(lambda: all(copy.exists() for copy in copies), timeout=_ENDING_TIME)
        ended = time.monotonic()
        wire_bytes = self._frame_bytes() - frames_before
        sender_cpu = self._final_cpu_time(pid)
        time.sleep(_REAPING_TIME)
        result = Result(
            ended - began,
            ended - sending_since,
            wire_bytes,
            sender_cpu,
            (sum(map(_cpu_time, healthy)) - receiver_cpu) / len(healthy),
            memory,
            _peak_memory(healthy[0]),
            _bytes_read(pid),
            _bytes_read(healthy[0]) - read_before,
            max(renaming, default=0.0) - min(renaming, default=0.0),
        )
        compare = "diff", "-rq", "--exclude=*.tmp*", self.source
        if any(subprocess.run([*compare, copy], capture_output=True).returncode for copy in copies):
            raise TimeoutError("a copy differs from the source")
        return result

    def _frame_bytes(self) -> int:
        return json.loads(self._sender.shell("tc -s -j qdisc show dev eth0"))[0]["bytes"]

    def _final_cpu_time(self, pid: int) -> float:
        """Return the sender's CPU time after giving it a moment to end, because only then do its children count."""
        with suppress(TimeoutError):
            blocking_until(lambda: _has_ended(pid), timeout=_ENDING_TIME)
        return _cpu_time(pid)


def measure(program: Program, setup: Setup) -> Result:
    """Run one case. Raises TimeoutError if the program does not complete it."""
    with ExitStack() as stack:
        run = _Run(program, setup, stack)
        if setup.case in ("changed", "unchanged"):
            run.send()
        if setup.case == "changed":
            _write_source(run.source, setup, changes=0.02)
        return run.send()


def _fastest_uftp(setup: Setup) -> Result:
    results = []
    for share in _UFTP_RATES:
        if results and (setup.case in _FOLDER_CASES or min(results).seconds < setup.copy_time / share + 1):
            break
        with suppress(TimeoutError):  # uftp aborts receivers that it has overloaded.
            results.append(measure(Uftp(round(1000 * setup.megabits * share)), setup))
    if not results:
        raise TimeoutError("uftp has failed at every rate")
    return min(results)


PROGRAMS = {
    "covey": lambda setup: measure(Covey(), setup),
    "uftp": _fastest_uftp,
    "rsync": lambda setup: measure(Rsync(), setup),
}


def _row(name: str, setup: Setup) -> list[object]:
    known = [setup.case, setup.receivers, name]
    if name == "uftp" and setup.case in ("no-multicast", "changed", "unchanged"):
        return [*known, "not run"]
    try:
        result = PROGRAMS[name](setup)
    except TimeoutError:
        return [*known, "incomplete"]
    gigabytes = setup.megabytes / 1000
    return [
        *known,
        f"{result.seconds:.1f}",
        f"{result.sending_seconds / setup.copy_time:.2f}",
        f"{result.wire_bytes / gigabytes / 1e9:.3f}",
        f"{result.sender_cpu / gigabytes:.1f}",
        f"{result.receiver_cpu / gigabytes:.1f}",
        "" if name == "rsync" else f"{result.sender_memory / 1e6:.0f}, {result.receiver_memory / 1e6:.0f}",
    ]


def _send_again(run: _Run) -> Result:
    """Send the source until every end has had the chance to remember it, and return the figures of one more run."""
    run.send()
    time.sleep(_AGING_TIME)
    run.send()
    return run.send()


def _large_again(run: _Run, _setup: Setup, _program: Program) -> str:
    result = _send_again(run)
    run.source.write_bytes(b"1")
    own_files = run.send().sender_read / 1e6
    sender, receiver = result.sender_read / 1e6, result.receiver_read / 1e6
    return f"sender: {sender:.1f} MB, or {own_files:.1f} MB with a source of one byte; receiver: {receiver:.1f} MB"


def _many_again(run: _Run, _setup: Setup, _program: Program) -> str:
    unchanged = _send_again(run)
    (run.source / "0" / "0").write_bytes(b"changed")
    changed = run.send()
    figures = [f"{one.sender_cpu:.2f} + {one.receiver_cpu:.2f} s" for one in (unchanged, changed)]
    return f"unchanged: {figures[0]}; one changed: {figures[1]}"


def _slow_source(run: _Run, _setup: Setup, program: Program) -> str:
    run.send()
    run.remove_first_copy()
    together = run.send().seconds
    if not isinstance(program, Covey):
        return f"{together:.1f} s"
    run.remove_first_copy()
    alone = run.send(Covey(["--to", "machine0"])).seconds
    return f"{together:.1f} s, and {alone:.1f} s with `--to`"


def _slow_uplinks(run: _Run, _setup: Setup, _program: Program) -> str:
    result = run.send()
    return f"{result.seconds:.1f} s, of which {result.sending_seconds:.1f} s after the first data"


def _many_changed(run: _Run, setup: Setup, program: Program) -> str:
    run.send()
    _write_source(run.source, setup, changes=1.0)
    result = run.send()
    renames = f"{result.renaming_cpu:.1f} s for the renames, and " if isinstance(program, Covey) else ""
    return f"{renames}{result.receiver_cpu:.1f} s in all"


def _exclude(run: _Run, setup: Setup, _program: Program) -> str:
    plain = run.send()
    run.remove_first_copy()
    for number in range(10 * setup.files):
        (run.source / str(number // 500) / f"{number}.tmp{number % _PATTERNS}").touch()
    excluding = run.send(Covey([f"--exclude=*.tmp{number}" for number in range(_PATTERNS)]))
    return f"{excluding.sender_cpu:.1f} s, and {plain.sender_cpu:.1f} s without the excluded files"


def _keep(run: _Run, _setup: Setup, _program: Program) -> str:
    seconds, at_rest = run.keep_sending()
    return f"{seconds:.1f} s with their start; then {1000 * at_rest:.1f} ms/s"


def _bwlimit(run: _Run, setup: Setup, _program: Program) -> str:
    limit = setup.megabits // 2
    result = run.send(Covey([f"--bwlimit={limit}Mbit"]))
    rate = 8 * setup.megabytes / result.sending_seconds
    return f"{rate:.0f} of {limit} Mbit/s; {1000 * result.sender_cpu / setup.megabytes:.1f} s/GB"


class _Comparison(NamedTuple):
    """A case of the second table."""

    figure: Callable[[_Run, Setup, Program], str]
    receivers: int
    megabits: int
    megabytes: int
    files: int = 0
    needs_disk: bool = False
    programs: tuple[str, ...] = ("covey", "rsync")


COMPARISONS = {
    "large-again": _Comparison(_large_again, 1, 1000, 1000, needs_disk=True),
    "many-again": _Comparison(_many_again, 1, 1000, 50, 50_000, needs_disk=True),
    "slow-source": _Comparison(_slow_source, 2, 100, 40),
    "slow-uplinks": _Comparison(_slow_uplinks, 3, 100, 60),
    "many-changed": _Comparison(_many_changed, 1, 1000, 100, 100_000, needs_disk=True),
    "exclude": _Comparison(_exclude, 1, 1000, 60, 6000, programs=("covey",)),
    "keep": _Comparison(_keep, 11, 1000, 60, programs=("covey",)),
    "bwlimit": _Comparison(_bwlimit, 1, 1000, 600, programs=("covey",)),
}


def _figure(case: str, name: str, arguments: argparse.Namespace) -> str:
    figure, receivers, megabits, megabytes, files, needs_disk, _ = COMPARISONS[case]
    megabytes, files = (math.ceil(size * arguments.scale) for size in (megabytes, files))
    setup = Setup(
        case, receivers, megabits, megabytes, files, arguments.disk if needs_disk else arguments.folder
    )
    program: Program = Covey() if name == "covey" else Rsync()
    try:
        with ExitStack() as stack:
            return figure(_Run(program, setup, stack), setup, program)
    except TimeoutError:
        return "incomplete"


def _print_tables(arguments: argparse.Namespace) -> None:
    if cases := [case for case in arguments.cases if case in CASES]:
        _print_row(_HEADINGS)
        _print_row(["---:"] * len(_HEADINGS))
        for case, receivers, name in itertools.product(cases, arguments.receivers, arguments.programs):
            setup = Setup(
                case, receivers, arguments.link, arguments.megabytes, arguments.files, arguments.folder
            )
            _print_row(_row(name, setup))
    if cases := [case for case in arguments.cases if case in COMPARISONS]:
        if len(cases) < len(arguments.cases):
            print()
        _print_row(["case", "program", "result"])
        _print_row(["---"] * 3)
        for case, name in itertools.product(cases, arguments.programs):
            if name in COMPARISONS[case].programs:
                _print_row([case, name, _figure(case, name, arguments)])


def _print_row(cells: Sequence[object]) -> None:
    print("|", " | ".join(map(str, cells)), "|", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    default = "default: %(default)s"
    cases = [*CASES, *COMPARISONS]
    parser.add_argument(
        "--cases", nargs="+", choices=cases, default=cases, metavar="CASE", help="default: all"
    )
    parser.add_argument("--programs", nargs="+", choices=PROGRAMS, default=[*PROGRAMS], help=default)
    parser.add_argument("--receivers", type=int, nargs="+", default=[5], help=default)
    parser.add_argument("--link", type=int, default=100, help=f"Mbit/s; {default}")
    parser.add_argument(
        "--megabytes", type=int, default=60, help=f"the size of the file or folder; {default}"
    )
    parser.add_argument("--files", type=int, default=6000, help=f"the files in a folder; {default}")
    parser.add_argument("--scale", type=float, default=1, help=f"for the second table; {default}")
    parser.add_argument("--folder", default="/dev/shm", help=f"where all copies are stored; {default}")
    parser.add_argument("--disk", default="/var/tmp", help=f"the same for cases that need a disk; {default}")
    arguments = parser.parse_args()
    for name in {"uftp", "rsync"}.intersection(arguments.programs):
        if shutil.which(name) is None:
            parser.error(f"{name} is missing; run `apt install {name}`, or choose others with --programs")
    with tempfile.TemporaryDirectory() as folder:
        os.environ["COVEY_SECRET_FILE"] = f"{folder}/secret"
        covey.Secret.generate().save(f"{folder}/secret")
        os.environ["XDG_STATE_HOME"] = f"{folder}/state"
        _print_tables(arguments)


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the programs are killed too
    try:
        main()
    except KeyboardInterrupt:
        sys.exit(130)
