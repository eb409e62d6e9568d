"""Runs Python for Windows under wine on the test network, alongside Linux programs."""

import os
import subprocess
from collections.abc import AsyncIterator, Iterator, Sequence
from pathlib import Path

import pytest

from tests.conftest import LanFactory, missing
from tests.lan import is_isolated
from tests.lan.host import Host
from tests.mesh.conftest import remote

__all__ = ["remote"]

_HOME = Path(__file__).parents[3] / "build" / "windows"
_SERVER, _WINE = "/usr/lib/wine/wineserver64", str(Path(__file__).with_name("wine"))
_WITH_PIPES = 'exec "$@" 2> >(exec cat >&2)'
"""Python does not start under wine if one of its streams is a file."""


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> Iterator[None]:
    """Run these tests in one process, because they share a wine prefix."""
    modules = set(Path(__file__).parent.glob("test_*.py"))
    for item in items:
        if item.path in modules:
            item.add_marker(pytest.mark.xdist_group("windows"))
            item.add_marker(pytest.mark.interop)
            item.add_marker(pytest.mark.repetition)
    return (yield)


@pytest.fixture
def windows() -> Iterator[Sequence[str]]:
    """Return the command that runs Windows' Python with covey's sources. Paths are as on Linux.

    Each test has a wine server of its own: the server opens all sockets, and may keep those of a killed program.
    """
    python = _HOME / "python" / "python.exe"
    if not (python.exists() and os.path.exists(_SERVER) and is_isolated()):
        missing("needs wine, Windows' Python (tests/platforms/windows/install) and a network of its own")
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("WINEPREFIX", str(_HOME / "prefix"))
        patch.setenv("WINEDEBUG", "-all")
        _start_server()
        yield "bash", "-c", _WITH_PIPES, "windows", _WINE, str(python)
        _end_server()


@pytest.fixture
async def windows_host(windows: Sequence[str], lan: LanFactory) -> AsyncIterator[tuple[Host, Host]]:
    """Return a host that runs Windows programs, and a Linux host."""
    host, other = lan(2).hosts
    _start_server(host)
    yield host, other
    _end_server()


def _start_server(host: Host | None = None) -> None:
    _end_server()  # one left over from another network namespace is unusable
    _server("-p", host)


def _end_server() -> None:
    _server("-k")
    _server("-w")


def _server(option: str, host: Host | None = None) -> None:
    """Leave standard error to pytest. If the server crashes, it says so there, and its programs end silently."""
    streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.DEVNULL}
    command = [_SERVER, option] if host is None else host.command([_SERVER, option], os.sep)
    subprocess.run(command, check=False, cwd=os.sep, **streams)
