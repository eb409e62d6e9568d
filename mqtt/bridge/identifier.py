"""The default client identifier of a bridge, under which the broker keeps its session."""

import secrets
import socket
from contextlib import suppress
from pathlib import Path

from covey.errors import KeyFileError
from covey.security.key_file import write_key_file
from covey.system.own_folders import state_path

from .route import digest, machine_id

_FILE = "bridge-id"
_INTERFACES = Path("/sys/class/net")


def default_client_id(*settings: object) -> str:
    """Return an identifier that is the same after a restart, but differs between machines, users and settings.

    Two clients with one identifier disconnect each other, and get each other's messages. Containers often have the
    same host name, so a random token tells them apart. Copies of a disk image have the same token, but other hardware.
    """
    return f"covey-{digest(_stored_token(), socket.gethostname(), _hardware_addresses(), settings)}"


def _stored_token() -> bytes:
    try:
        path = Path(state_path(_FILE))
        with suppress(KeyFileError):  # The file usually exists already.
            write_key_file(path, secrets.token_hex(16) + "\n", secret=False, overwrite=False)
        return path.read_bytes()
    except OSError, KeyFileError:
        # A service may have no writable folder. The fallback stays the same as long as the network namespace exists.
        return machine_id().encode()


def _hardware_addresses() -> list[str]:
    """Return the permanent MAC addresses of this machine, where Linux shows them."""
    addresses = []
    for device in _INTERFACES.glob("*/device"):
        with suppress(OSError):
            is_permanent = (device.parent / "addr_assign_type").read_text().strip() == "0"
            if is_permanent:
                addresses.append((device.parent / "address").read_text())
    return sorted(addresses)
