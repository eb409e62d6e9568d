"""Starts the programs of a case, and reads their CPU time."""

import os
import select
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import IO, NamedTuple

from benchmarks.fan_out.workers import cpu_time_of

from tests.lan import Host
from tests.lan.host import environment
from tests.waiting import blocking_until

COVEY = sys.executable, "-m", "covey"
OPEN = "env", "-u", "COVEY_SECRET_FILE", "COVEY_TRUST=open"
"""Precedes a command that belongs to an open mesh, whose gateways need no passwords."""
_MOSQUITTO_SETTINGS = """listener {}
allow_anonymous true
log_dest none
max_queued_messages 0
set_tcp_nodelay true
user root
"""
_TIMEOUT = 120.0
_SETTLING_TIME = 7.0
"""Seconds after which a node has imported its remaining modules, and has started mDNS."""

Measure = Callable[[], float]
"""Runs a round, and returns its CPU seconds for each message, read or job."""


class Row(NamedTuple):
    """A row of the table."""

    title: str
    ours: Measure
    counterpart: str
    theirs: Measure


class Options(NamedTuple):
    """What the user has chosen for all cases."""

    rounds: int
    scale: float
    name: str
    is_smoke: bool


class Process(subprocess.Popen[bytes]):
    """A program on a host, with pipes by default."""

    def __init__(
        self, host: Host, folder: Path, words: list[str], stdin: IO[bytes] | int, stdout: int
    ) -> None:
        with host.inside():
            super().__init__(words, stdin=stdin, stdout=stdout, bufsize=0, cwd=folder, env=environment())

    def line(self) -> str:
        """Return the next line of output."""
        assert self.stdout is not None
        is_readable, _, _ = select.select([self.stdout], [], [], _TIMEOUT)
        if not is_readable or not (line := self.stdout.readline()):
            raise RuntimeError("a program has ended, or does not answer")
        return line.decode().strip()

    def order(self, text: object) -> None:
        """Write a line of input."""
        assert self.stdin is not None
        self.stdin.write(f"{text}\n".encode())

    def ask(self, text: object) -> str:
        """Write a line of input, and return the answer."""
        self.order(text)
        return self.line()

    def finish(self) -> float:
        """Wait for the end, and return the CPU seconds of the whole process."""
        _, status, usage = os.wait4(self.pid, 0)
        self.returncode = os.waitstatus_to_exitcode(status)
        if self.returncode:
            raise subprocess.CalledProcessError(self.returncode, self.args)
        return usage.ru_utime + usage.ru_stime


def cpu_time(*processes: Process) -> float:
    """Return the CPU seconds that running processes have used."""
    return sum(cpu_time_of(process.pid) for process in processes)


def time_per_item(driver: Process, order: object, count: int, *measured: Process) -> float:
    """Let a program do `count` things, and return the CPU seconds that the measured programs use for each."""
    before = cpu_time(*measured)
    driver.ask(order)
    return (cpu_time(*measured) - before) / count


class Site(ExitStack):
    """The hosts and the working folder of a case. Its processes are killed on exit."""

    def __init__(self, hosts: list[Host], folder: Path, options: Options) -> None:
        super().__init__()
        self.hosts = hosts
        self.folder = folder
        self.options = options

    def count(self, usual: int) -> int:
        """Return how many messages or requests a round has."""
        return max(2, int(usual * self.options.scale))

    def settle(self) -> None:
        """Wait until the nodes have done the work of their start."""
        time.sleep(0 if self.options.is_smoke else _SETTLING_TIME)

    def start(
        self,
        host: int,
        *words: object,
        stdin: IO[bytes] | int = subprocess.PIPE,
        stdout: int = subprocess.PIPE,
    ) -> Process:
        """Start a program on the host with this number."""
        process = self.enter_context(
            Process(self.hosts[host], self.folder, [*map(str, words)], stdin, stdout)
        )
        self.callback(process.kill)
        return process

    def python(self, host: int, source: str, *arguments: object, prefix: Sequence[str] = ()) -> Process:
        """Start a Python program."""
        return self.start(host, *prefix, sys.executable, "-u", "-c", source, *arguments)

    def mosquitto(self, port: int = 1883) -> Process:
        """Start mosquitto on the first host, without a file for its messages."""
        (self.folder / "mosquitto.conf").write_text(_MOSQUITTO_SETTINGS.format(port))
        broker = self.start(0, "mosquitto", "-c", "mosquitto.conf")
        self.wait_for_ports(port)
        return broker

    def wait_for_ports(self, *ports: int) -> None:
        """Wait until programs on the first host listen on these TCP ports."""
        for port in ports:
            blocking_until(
                partial(self.hosts[0].shell, f"ss -Hltn sport = {port}"), timeout=_TIMEOUT, interval=0.1
            )
