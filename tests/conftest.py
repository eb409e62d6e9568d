"""What every test stands on: a network that is not the machine's, and hosts where a test asks for them."""

from __future__ import annotations

import faulthandler
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Callable, Iterator, Sequence

import pytest
from blockbuster import blockbuster_ctx
from hypothesis import settings

from covey import unexpected
from tests.lan import Lan, LanUnavailable, is_isolated, isolate

__all__: list[str] = []

REQUIRE_PEERS = os.environ.get("COVEY_REQUIRE_PEERS") == "1"
"""Set by `.ci/run`: whatever a test needs and does not find is a failure, not a skip."""

settings.register_profile("covey", deadline=None, derandomize=True)
settings.load_profile("covey")

_why_not_isolated = pytest.StashKey[str]()
_state = pytest.StashKey[str]()
_errors = pytest.StashKey[int]()
_LONGEST_TEARDOWN = 120


def pytest_configure(config: pytest.Config) -> None:
    """Leave the machine's network before any test or program is started, and let bytecode be kept.

    Where a variable forbids that, each of the programs that tests start would compile covey anew.
    """
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    sys.dont_write_bytecode = False
    config.stash[_errors] = os.dup(2)  # tests run with another one, which pytest captures
    # Shells have programs in the background ignore Ctrl-C.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    # What covey keeps for its user is the tests' own, too.
    os.environ["COVEY_STATE_DIR"] = config.stash[_state] = tempfile.mkdtemp(prefix="covey-state-")
    try:
        isolate()
    except LanUnavailable as error:
        config.stash[_why_not_isolated] = str(error)
        os.environ["COVEY_INTERFACE"] = "lo"  # for the commands that tests start


def pytest_unconfigure(config: pytest.Config) -> None:
    """Remove what the tests' programs kept."""
    shutil.rmtree(config.stash.get(_state, ""), ignore_errors=True)


def pytest_sessionstart(session: pytest.Session) -> None:
    """Give each of several processes that share the tests (pytest-xdist) a network apart from the others'."""
    if is_isolated() and hasattr(session.config, "workerinput"):
        isolate(again=True)


def pytest_report_header(config: pytest.Config) -> str:
    """Say what network the tests have."""
    if is_isolated():
        return "network: a namespace of its own with loopback; test LANs are available"
    return f"network: the machine's own, loopback only, no test LANs: {config.stash[_why_not_isolated]}"


@pytest.hookimpl(wrapper=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> Iterator[None]:
    """Put tests with hosts or third-party programs into the integration tier, and retry only the latter."""
    for item in items:
        if any(item.get_closest_marker(name) for name in ("interop", "lan", "slow")):
            item.add_marker(pytest.mark.integration)
        if item.get_closest_marker("interop") and config.pluginmanager.hasplugin("rerunfailures"):
            item.add_marker(pytest.mark.flaky(reruns=1))
    return (yield)


def pytest_runtest_setup(item: pytest.Item) -> None:
    """Keep tests that broadcast, or need hosts, off the machine's real interfaces."""
    if item.get_closest_marker("lan") is not None and not is_isolated():
        missing(item.config.stash[_why_not_isolated])


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown(item: pytest.Item) -> Iterator[None]:
    """End this process, and show why, if cleaning up hangs: pytest's own timeout is over once a test has failed."""
    faulthandler.dump_traceback_later(_LONGEST_TEARDOWN, exit=True, file=item.config.stash[_errors])
    try:
        return (yield)
    finally:
        faulthandler.cancel_dump_traceback_later()


def missing(reason: str) -> None:
    """Skip the test for want of something; fail it where everything must be present."""
    if REQUIRE_PEERS:
        pytest.fail(reason, pytrace=False)
    pytest.skip(reason)


@pytest.fixture(autouse=True)
def never_blocks() -> Iterator[None]:
    """Fail a test in which covey blocks the event loop: a file, a sleep, a socket that waits.

    Key files are read and written where the caller says so, before the loop has work: `Secret.load(path)`.
    """
    if sys.platform == "win32":  # where `socket.socketpair` counts as blocking
        yield
        return
    # The hosts of tests are shells of the bench's network.
    excluded = ["covey.security", "covey.system.files", "covey.tools.bench.multicast.segment"]
    with blockbuster_ctx("covey", excluded_modules=excluded):
        yield


@pytest.fixture(autouse=True)
def no_unexpected_errors(request: pytest.FixtureRequest) -> Iterator[None]:
    """Fail a test in which covey contained an error of its own, unless the test is about that."""
    before = unexpected.count()
    yield
    if request.node.get_closest_marker("unexpected_errors") is None:
        assert unexpected.count() == before, "an unexpected error was contained; the log has it"


def _beacon_sockets() -> set[str]:
    """Return the inodes of this network's sockets at the beacon's port."""
    with open("/proc/thread-self/net/udp") as file:
        rows = [line.split() for line in file][1:]
    return {row[9] for row in rows if row[1].endswith(":1626")}


@pytest.fixture(autouse=True)
def no_node_is_left() -> Iterator[None]:
    """Fail a test that leaves a node or program behind, as later tests would meet it."""
    if not is_isolated():
        yield
        return
    before = _beacon_sockets()
    yield
    deadline = time.monotonic() + 5
    while _beacon_sockets() - before:
        assert time.monotonic() < deadline, "a node or program of this test is still there"
        time.sleep(0.05)


LanFactory = Callable[..., Lan]
"""Takes what `Lan` takes: `lan(hosts=4)`, `lan(["kitchen", "cellar"], subnet="10.9.0.0/16")`."""


@pytest.fixture
async def lan(request: pytest.FixtureRequest) -> AsyncIterator[LanFactory]:
    """Make LANs that are taken down, with everything that runs on them, when the test is over."""
    if not is_isolated():
        missing(request.config.stash[_why_not_isolated])
    made: list[Lan] = []

    def build(hosts: int | Sequence[str] = 2, subnet: str = "10.77.0.0/24") -> Lan:
        network = Lan(hosts, subnet)
        made.append(network)
        return network.__enter__()

    yield build
    for network in made:
        await network.aclose()


@pytest.fixture
def loopback() -> str:
    """Name the interface on which a test may broadcast in its own process: `lo`.

    It multicasts too, where the tests have a network of their own.
    """
    return "lo"


@pytest.fixture
def mount_read_only() -> Iterator[Callable[[str], None]]:
    """Return what makes a folder read-only, as a container's secrets are, for root too."""
    if not is_isolated():
        missing("mounts of the tests' own")
    mounted: list[str] = []

    def mount(folder: str) -> None:
        subprocess.run(["mount", "--bind", folder, folder], check=True)
        mounted.append(folder)
        subprocess.run(["mount", "-o", "remount,bind,ro", folder], check=True)

    yield mount
    for folder in mounted:
        subprocess.run(["umount", folder], check=True)
