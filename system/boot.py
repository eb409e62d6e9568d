"""Identifies the running system."""

from uuid import getnode


def boot_id() -> bytes:
    """Return what differs between machines, even if their disks are clones. Containers share it with their host."""
    try:
        with open("/proc/sys/kernel/random/boot_id", "rb") as file:
            return file.read()
    except OSError:
        return getnode().to_bytes(8, "big")
