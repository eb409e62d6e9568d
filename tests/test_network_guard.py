"""pytest on a machine without network namespaces: a host of the test LAN on which `unshare` always fails."""

import re
import shutil
import sys
from pathlib import Path

import pytest

from tests.conftest import LanFactory

pytestmark = pytest.mark.lan

TESTS = Path(__file__).parent
SAMPLE = """
import os, socket, subprocess
from contextlib import suppress
from pathlib import Path

import pytest

import covey

NEIGHBOR, GROUP = ("10.77.0.2", 9), "239.1.2.3"


@pytest.fixture
def udp():
    with socket.socket(type=socket.SOCK_DGRAM) as sock:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
        yield sock


@pytest.mark.parametrize("host", [NEIGHBOR[0], "h2", "10.77.0.255", "<broadcast>", GROUP])
def test_failed_datagram(udp, host):
    with suppress(OSError):
        udp.sendto(b"x", (host, 9))


def test_failed_sendmsg(udp):
    with suppress(OSError):
        udp.sendmsg([b"x"], [], 0, NEIGHBOR)


@pytest.mark.parametrize("interface", ["0.0.0.0", "10.77.0.1"])
def test_failed_join(udp, interface):
    request = socket.inet_aton(GROUP) + socket.inet_aton(interface)
    with suppress(OSError):
        udp.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, request)


def test_failed_connection():
    with suppress(OSError):
        socket.create_connection(NEIGHBOR).close()


@pytest.mark.integration
def test_skipped_datagram(udp):
    udp.sendto(b"x", NEIGHBOR)


def test_skipped_process():
    subprocess.run(["bash", "-c", "echo > /dev/udp/10.77.0.2/9"])


def test_passed_connected_datagram(udp):
    with pytest.raises(OSError, match="guard"):
        udp.connect(NEIGHBOR)


def test_passed_lookup():
    with pytest.raises(socket.gaierror):
        socket.getaddrinfo("h2", 9)


async def test_passed_nodes_with_default_interfaces():
    async with covey.Node("a") as a, covey.Node("b", discover=["beacon", "mdns"]):
        await a.wait_for_peers(1, timeout=60)


def test_passed_environment():
    assert "COVEY_SEED" not in os.environ
    assert "developer" not in os.environ["XDG_CONFIG_HOME"] + str(Path.home())
"""


async def test_nothing_reaches_the_wire(lan: LanFactory, tmp_path: Path) -> None:
    (tmp_path / "tests").mkdir()
    for name in (
        "__init__.py",
        "conftest.py",
        "lan",
        "network_guard.py",
        "ports.py",
        "waiting.py",
    ):
        (tmp_path / "tests" / name).symlink_to(TESTS / name)
    shutil.copy(TESTS.parent / "pyproject.toml", tmp_path)
    (tmp_path / "tests/test_sample.py").write_text(SAMPLE)
    network = lan(hosts=2)
    laptop = network.hosts[0]
    for host in network.hosts:  # The kernel itself would send router solicitations.
        host.shell("echo 1 > /proc/sys/net/ipv6/conf/eth0/disable_ipv6")
    laptop.shell(f"mount --bind /bin/false {shutil.which('unshare')}")
    unprivileged = [
        "setpriv",
        "--bounding-set=-sys_admin",
        "--inh-caps=-sys_admin",
        sys.executable,
        "-m",
        "pytest",
    ]
    developer = str(tmp_path / "developer")
    variables = {
        "COVEY_REQUIRE_PEERS": "",
        "COVEY_SEED": "h2",
        "HOME": developer,
        "XDG_CONFIG_HOME": developer,
    }

    async def outcomes(*arguments: str) -> dict[str, str]:
        done = await laptop.run(
            [*unprivileged, "-v", *arguments], env=variables, cwd=tmp_path, check=False, timeout=120
        )
        assert "network: loopback only" in done.output, done.output + done.errors
        return dict(re.findall(r"^tests/test_sample.py::test_(\S+) ([A-Z]+)", done.output, re.MULTILINE))

    with network.capture() as capture:
        plain, named = await outcomes(), await outcomes("tests/test_sample.py", "-k", "skipped", "-n", "2")
    assert [frame for frame in capture.frames() if frame[6:9] == b"\x02\0\0"] == []
    assert plain == {name: name.partition("_")[0].upper() for name in plain}
    assert len(plain) == 14
    assert named == {"skipped_datagram": "SKIPPED", "skipped_process": "SKIPPED"}
