"""Finds what would fail an installation or overwrite the administrator's work, before anything is changed."""

import os
import socket
import stat
from importlib.util import find_spec
from pathlib import Path

from covey.discovery.beacon.codec import PORT as BEACON_PORT
from covey.errors import CoveyError
from covey.tools.doctor.facts import Verdict
from covey.tools.doctor.firewall import diagnose_firewall
from covey.tools.doctor.probe_host import inspect_host

from .units import is_ours

_THEN = "repeat this command, and add the old unit's other options with `sudo systemctl edit covey-agent`"


def check_programs(*programs: Path) -> None:
    """Raise CoveyError unless services can run these files, and only root, who runs them daily, can replace them."""
    if not all(map(find_spec, ("aiohttp", "dns", "prometheus_client"))):
        raise CoveyError("the agent needs further packages; in covey's clone, run: pip install '.[agent]'")
    for program in programs:
        for path in (*reversed(program.parents), program):
            status = path.stat()
            if status.st_uid != 0 or status.st_mode & stat.S_IWOTH:
                problem = "can be changed by others than root"
            elif not status.st_mode & (stat.S_IXOTH if path.is_dir() else stat.S_IROTH):
                problem = "cannot be read by services"
            else:
                continue
            raise CoveyError(
                f"{path} {problem}. Install covey as root with umask 022 in /opt/covey, with a Python that is not"
                " in a home folder; see docs/deployment.md"
            )


def check_units(*units: Path) -> None:
    """Raise CoveyError if the administrator has a unit with one of these names."""
    for path in units:
        if os.path.lexists(path) and not is_ours(path):
            raise CoveyError(
                f"{path} is your own, and keeps working. To change over, run `sudo systemctl disable --now"
                f" {path.name} && sudo mv {path} {path}.old`, {_THEN}"
            )


def check_ports(*ports: int) -> None:
    """Raise CoveyError if a program listens on one of the agent's ports."""
    for port in ports:
        try:
            socket.create_server(("127.0.0.1", port)).close()
            with socket.socket(type=socket.SOCK_DGRAM) as datagrams:
                datagrams.bind(("127.0.0.1", port))
        except OSError:
            raise CoveyError(
                f"port {port} is in use; docs/deployment.md shows how to choose another. If your own unit runs an"
                f" agent there, it keeps working. To change over, run `sudo systemctl disable --now UNIT`, {_THEN}"
            ) from None


def firewall_commands() -> list[str]:
    """Return the doctor's commands that open this machine's firewall; none if it lets nodes meet."""
    findings = diagnose_firewall(inspect_host(()).firewall, BEACON_PORT)
    if not any(finding.verdict is Verdict.FAULT for finding in findings):
        return []
    return [finding.remedy for finding in findings if finding.verdict is not Verdict.NOTE]
