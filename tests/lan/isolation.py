"""Moves this process out of the machine's network, into its own namespaces."""

import ctypes
import errno
import os
import shutil
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

__all__ = ["LanUnavailable", "inside", "is_in_user_namespace", "is_isolated", "isolate"]

_libc = ctypes.CDLL(None, use_errno=True) if sys.platform == "linux" else None
_NEW_MOUNTS = 0x00020000
_NEW_HOSTNAME = 0x04000000
_NEW_USER = 0x10000000
_NEW_NETWORK = 0x40000000
_MOUNT_RECURSIVE_PRIVATE = 0x4000 | 0x40000

_MARK = "COVEY_TEST_NETWORK"
"""Environment variable that identifies the namespace created by `isolate`."""

_SET_UP = """
ip link set lo up multicast on
ip route add 224.0.0.0/4 dev lo
mount -t sysfs sysfs /sys || true
"""


_TOOLS = ("bridge", "ip", "mount", "nft", "nsenter", "setpriv", "unshare")
_SYSTEM_PATH = ":/usr/local/sbin:/usr/sbin:/sbin"
"""Directories of some tools on Debian, which are only in root's PATH."""


class LanUnavailable(Exception):
    """Network namespaces are not permitted, even in a user namespace, or the tools are missing."""


def is_isolated() -> bool:
    """Return whether this process runs in a network namespace created by `isolate`."""
    return _libc is not None and os.environ.get(_MARK) == _network_identity()


def is_in_user_namespace() -> bool:
    """Return whether this process is root only in a user namespace, which maps no other user."""
    return is_isolated() and Path("/proc/self/uid_map").read_text().split()[2:] == ["1"]


def isolate(*, again: bool = False) -> None:
    """Leave the machine's network for a new one that has only a loopback interface.

    A process that inherited such a network keeps it, unless `again` requests a new one.

    Afterwards, this process and its children can reach only each other, may create further namespaces, and
    can multicast and broadcast only on `lo`. Without root, a user namespace provides the capabilities.
    The machine's name becomes `localhost`, so that it resolves where there is no resolver.

    Raises:
        LanUnavailable: namespaces are not permitted, or a tool is missing; nothing has changed.
    """
    if _libc is None:
        raise LanUnavailable("only Linux has network namespaces")
    if is_isolated() and not again:
        return
    os.environ["PATH"] = os.environ.get("PATH", "/usr/bin:/bin") + _SYSTEM_PATH
    if lacking := [tool for tool in _TOOLS if shutil.which(tool) is None]:
        raise LanUnavailable(f"the test LAN needs these programs: {', '.join(lacking)}")
    wanted = _NEW_NETWORK | _NEW_MOUNTS | _NEW_HOSTNAME
    user = os.geteuid()
    group = os.getegid()
    if user != 0 or _libc.unshare(wanted) != 0:
        _probe_user_namespace()
        if _libc.unshare(wanted | _NEW_USER) != 0:
            reason = os.strerror(ctypes.get_errno())
            raise LanUnavailable(f"this machine allows no network namespaces ({reason})")
        os.environ.setdefault("LOGNAME", str(user))  # Otherwise, pytest would use root's temporary folder.
        Path("/proc/self/setgroups").write_text("deny")
        Path("/proc/self/uid_map").write_text(f"0 {user} 1")
        Path("/proc/self/gid_map").write_text(f"0 {group} 1")
    result = _libc.mount(b"none", b"/", None, _MOUNT_RECURSIVE_PRIVATE, None)
    if result == 0 or ctypes.get_errno() != errno.EINVAL:  # the root of a chroot is not a mount point
        _check(result, "mount")
    socket.sethostname("localhost")
    subprocess.run(["sh", "-ec", _SET_UP], check=True, stderr=subprocess.DEVNULL)
    os.environ[_MARK] = _network_identity()


@contextmanager
def inside(pid: int) -> Iterator[None]:
    """Enter the network namespace of another process. Sockets that this thread creates meanwhile stay in it.

    Do not `await` inside: the loop's other tasks would run on the wrong host.
    """
    home = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
    try:
        away = os.open(f"/proc/{pid}/ns/net", os.O_RDONLY)
        try:
            _check(_libc.setns(away, _NEW_NETWORK), "setns")
        finally:
            os.close(away)
        try:
            yield
        finally:
            _check(_libc.setns(home, _NEW_NETWORK), "setns")
    finally:
        os.close(home)


def _probe_user_namespace() -> None:
    """Try it in a child first: Ubuntu grants the namespace without any capabilities, and entering is irreversible."""
    command = ["unshare", "--map-root-user", "--net", "--uts", "ip", "link", "set", "lo", "up"]
    probe = subprocess.run(command, capture_output=True, text=True, check=False)
    if probe.returncode != 0:
        reason = probe.stderr.strip() or "unshare failed"
        raise LanUnavailable(f"this machine allows no network namespaces ({reason})")


def _network_identity() -> str:
    return os.readlink("/proc/self/ns/net")


def _check(result: int, call: str) -> None:
    if result != 0:
        number = ctypes.get_errno()
        raise OSError(number, f"{call}: {os.strerror(number)}")
