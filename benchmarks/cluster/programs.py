"""How to start a node of covey or Serf, and how to change its tag."""

import asyncio
import base64
import gc
import json
import os
import signal
import sys
import traceback
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from importlib import import_module
from pathlib import Path
from typing import Any, NoReturn

from covey import Secret
from covey.mesh import preload
from tests.lan import Host
from tests.lan.host import environment
from tests.mesh.key_helpers import CertificateAuthority

from . import node


@dataclass(frozen=True)
class Process:
    """A child process, and the pipe that carries its output."""

    pid: int
    output: int

    def send_signal(self, number: signal.Signals) -> None:
        """Send a signal to the process."""
        os.kill(self.pid, number)


def fork(main: Callable[[], object]) -> Process:
    """Run a function in a child process."""
    reader, writer = os.pipe()
    sys.stdout.flush()
    if (pid := os.fork()) == 0:
        _run_child(main, writer)
    os.close(writer)
    return Process(pid, reader)


def _run_child(main: Callable[[], object], output: int) -> NoReturn:
    try:
        gc.freeze()  # The parent's objects must not be finalized here.
        os.setpgid(0, 0)  # Ctrl-C is for the parent, which then kills its children.
        os.dup2(output, 1)
        os.dup2(output, 2)
        os.closerange(3, os.sysconf("SC_OPEN_MAX"))
        main()
    except BaseException:
        traceback.print_exc()
    finally:
        os._exit(0)


def spawn(host: Host, argv: Sequence[str], **variables: str) -> Process:
    """Start a program on a host."""
    command = host.command(argv)
    return fork(lambda: os.execvpe(command[0], command, environment(variables)))


class Covey:
    """Starts covey nodes.

    Most are forked with their modules loaded, which saves a quarter of a second of CPU time for each.

    Args:
        options: the arguments of `node.run`.
        old_source: the `src` folder of another version, which every fourth node runs.
    """

    name = "covey"

    def __init__(self, folder: Path, security: str, options: dict[str, Any], old_source: str | None) -> None:
        self._options = dict(options)
        self._old_source = old_source
        self._ca = CertificateAuthority(folder) if security == "authority" else None
        self._started = 0
        if self._ca is not None:
            self._options["mesh"] = self._ca.mesh
        elif security == "secret":
            self._options["secret"] = str(folder / "secret")
            Secret.generate().save(self._options["secret"])
        for module in ("covey.mesh.runtime", *preload.CONNECTING, *preload.PROTECTED, *preload.MDNS):
            import_module(module)

    def start(self, name: str, host: Host, *, is_sample: bool) -> Process:
        """Start a node. A sample shares no memory with other processes."""
        options = dict(self._options)
        if self._ca is not None:
            options["trust"] = str(self._ca.member(name, seconds=30 * 86400).directory)
        self._started += 1
        argv = [sys.executable, "-P", node.__file__, name, json.dumps(options)]
        if is_sample:
            return spawn(host, argv)
        if self._old_source and self._started % 4 == 1:
            return spawn(host, argv, PYTHONPATH=self._old_source)

        def main() -> None:
            with host.inside():
                asyncio.run(node.run(name, options))

        return fork(main)

    def change_tag(self, process: Process, host: Host) -> None:
        """Make a node join a group."""
        process.send_signal(signal.SIGUSR1)


class Serf:
    """Starts Serf agents with the default LAN profile.

    Args:
        contacts: the hosts to join. Serf needs them on a link, too.
    """

    name = "serf"

    def __init__(self, contacts: Sequence[Host], *, is_encrypted: bool) -> None:
        self._contacts = contacts
        self._options = [f"-encrypt={base64.b64encode(os.urandom(32)).decode()}"] * is_encrypted

    def start(self, name: str, host: Host, *, is_sample: bool) -> Process:
        """Start an agent."""
        joins = [f"-retry-join={contact.address}" for contact in self._contacts if contact is not host]
        argv = ["serf", "agent", f"-node={name}", f"-bind={host.address}", "-retry-interval=1s"]
        return spawn(host, [*argv, *joins, *self._options])

    def change_tag(self, process: Process, host: Host) -> None:
        """Set a tag of an agent."""
        host.popen(["serf", "tags", "-set", f"tagged={os.urandom(4).hex()}"])
