"""The host names under which services are announced."""

import hashlib
import socket
from contextlib import suppress
from pathlib import Path

HOST_PREFIX = "covey-"
_MACHINE_FILES = ("/etc/machine-id", "/sys/firmware/devicetree/base/serial-number")
"""Boards that boot from copies of one image differ only in their serial numbers."""
_HASH_DIGITS = 8


def identify_machine() -> str:
    """Return a text that is the same after each restart of this machine. This reads files."""
    parts: list[str | bytes] = [socket.gethostname()]
    for path in _MACHINE_FILES:
        with suppress(OSError):
            parts.append(Path(path).read_bytes())
    return ascii(parts)


def host_name_for(machine: str, name: str, full_type: str) -> str:
    """Return the host name of a service on a machine.

    The machine's own name is not used: its address records belong to the machine's responder (Avahi), which would
    report a conflict if covey announced different addresses. Services do not share a host name, because the goodbye of
    one would withdraw the addresses of all.
    """
    digest = hashlib.sha256(ascii((machine, name, full_type)).encode()).hexdigest()
    return f"{HOST_PREFIX}{digest[:_HASH_DIGITS]}.local."
