"""Hosts that boot a real systemd, get their addresses by DHCP, and have systemd-resolved, sudo and ufw."""

import os
import shutil
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.accounts import root
from tests.conftest import missing
from tests.lan.releases import PREVIOUS, source_of
from tests.waiting import blocking_until

__all__ = ["root"]

_CHECKOUT = Path(__file__).parents[3]
_HOME = _CHECKOUT / "build" / "systemd"
_TIMEOUT = 600


class Rack:
    """The container that runs the hosts. Its network has no way out."""

    def __init__(self, pid: int) -> None:
        self.prefix = ["nsenter", "--all", f"--target={pid}", "env", "-i", "PATH=/usr/sbin:/usr/bin"]

    def boot(self, *names: str) -> list[Machine]:
        """Boot hosts, or shut them down and boot them again with the same disks."""
        units = [f"host@{name}" for name in names]
        subprocess.run([*self.prefix, "systemctl", "restart", *units], check=True, timeout=_TIMEOUT)
        machines = [Machine(self, name) for name in names]
        for machine in machines:
            machine.wait_for("systemctl is-active multi-user.target && ip -4 route | grep default")
        return machines

    def is_ready(self) -> bool:
        return (
            subprocess.run([*self.prefix, "networkctl", "status", "br0"], capture_output=True).returncode == 0
        )


class Machine:
    """A host, on which shell commands run in a new login of ada, who may use sudo."""

    def __init__(self, rack: Rack, name: str) -> None:
        self._rack = rack
        self.name = name

    def start(self, script: str) -> subprocess.Popen[str]:
        """Start a command, whose notices go to its standard output."""
        login = ["--uid=ada", "--property=PAMName=login", "--working-directory=/home/ada"]
        # The script travels in a variable, because systemd would expand it in an argument.
        shell = [f"--setenv=SCRIPT={script}", "/bin/bash", "-elc", 'eval "$$SCRIPT"']
        command = ["systemd-run", "--quiet", "--pipe", "--collect", f"--machine={self.name}", *login, *shell]
        streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        return subprocess.Popen([*self._rack.prefix, *command], text=True, **streams)

    def attempt(self, script: str) -> tuple[int, str]:
        """Run a command, and return its exit status and its output."""
        with self.start(script) as process:
            try:
                output, _ = process.communicate(timeout=_TIMEOUT)
            finally:
                process.kill()
        return process.returncode, output

    def run(self, script: str, status: int = 0) -> str:
        """Run a command that must end with this status, and return its output."""
        actual, output = self.attempt(script)
        print(f"{self.name}$ {script}\n{output}")
        assert actual == status
        return output

    def wait_for(self, script: str) -> None:
        """Repeat a command until it succeeds."""
        blocking_until(lambda: self.attempt(script)[0] == 0, timeout=180, interval=1)


@contextmanager
def running_rack(previous: Path) -> Iterator[Rack]:
    """Boot the rack, whose hosts have this checkout as /src, and that of the previous release as /previous."""
    command = ["unshare", "--mount", "--cgroup", Path(__file__).with_name("rack"), _HOME, _CHECKOUT, previous]
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True) as script:
        nspawn = script.stdout.readline().strip()
        assert nspawn, "this machine refuses the rack's mounts or its cgroup"

        def booted() -> Rack | None:
            assert script.poll() is None, "this machine refuses the containers of systemd-nspawn"
            found = subprocess.run(["pgrep", "-xP", nspawn, "systemd"], capture_output=True)
            rack = Rack(int(found.stdout)) if found.stdout else None
            return rack if rack and rack.is_ready() else None

        try:
            yield blocking_until(booted, timeout=180, interval=0.5)
        finally:
            if script.poll() is None:
                os.kill(int(nspawn), signal.SIGTERM)


@pytest.fixture
def rack(root: None, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Rack]:
    if not (_HOME / "root").exists() or shutil.which("systemd-nspawn") is None:
        missing("needs systemd-nspawn, and the hosts' files (tests/platforms/systemd/install)")
    with running_rack(source_of(PREVIOUS, tmp_path_factory).parent) as rack:
        yield rack
