"""Tests of users' programs, run as users run them."""

import asyncio
import subprocess
import sys
from contextlib import ExitStack
from multiprocessing import get_all_start_methods
from unittest.mock import Mock

import pytest

import covey
import covey.blocking
from covey.endpoint import parse_tcp
from covey.mesh.environment import isolation_port
from covey.mesh.port_range import DEFAULT_PORTS
from covey.testing import network
from covey.transports.cuts import switch
from tests.test_examples import programs_of

PROGRAM = '''
import subprocess, sys
import covey.blocking as covey
import pytest

OTHER = """
import covey.blocking as covey
with covey.Node("other") as node, node.serve("double", lambda call: 2 * call.value):
    input()
"""

@pytest.mark.parametrize("number", range({count}))
def test_nodes_meet_only_those_of_their_test(covey_network, number):
    with covey.Node("camera") as camera, covey.Node("screen") as screen:
        camera.publish("frame", number, keep=True)
        with screen.subscribe("frame") as frames:
            assert frames.next(timeout=30).value == number
        assert [peer.name for peer in screen.peers()] == ["camera"]

def test_programs_that_a_test_starts_are_in_its_network(covey_network):
    with subprocess.Popen([sys.executable, "-c", OTHER], stdin=subprocess.PIPE) as other, covey.Node("me") as node:
        node.wait_for_service("double", timeout=30)
        assert node.call("double", 21) == 42
        other.communicate(b"\\n")
'''


@pytest.mark.slow
@pytest.mark.parametrize("count", [10, pytest.param(40, marks=pytest.mark.repetition)])
def test_the_fixture_keeps_many_tests_apart(tmp_path, count):
    (tmp_path / "test_app.py").write_text(PROGRAM.replace("{count}", str(count)))
    plugins = ["--disable-plugin-autoload", "-p", "covey.testing.fixtures", "-p", "xdist"]
    options = [*plugins, "-n", "2", "-W", "error", "-q", "-p", "no:cacheprovider"]
    command = [sys.executable, "-m", "pytest", *options, "--rootdir", str(tmp_path), str(tmp_path)]
    done = subprocess.run(command, cwd=tmp_path, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    assert f"{count + 1} passed" in done.stdout, done.stdout
    assert "covey invite" not in done.stdout


@pytest.mark.slow
@pytest.mark.newest_python
def test_the_guides_test_of_a_pulled_cable_passes(covey_network):
    (block,) = [block for block in programs_of("testing.md") if ".cut(" in block]
    names = {"covey": covey.blocking}
    exec(block, names)
    names["test_the_screen_notices_a_lost_camera"](covey_network)


@pytest.mark.parametrize("failure", [None, AssertionError, pytest.fail.Exception])
async def test_a_misspelt_name_is_an_error_that_lists_the_nodes(covey_network, failure):
    block = Mock(side_effect=failure)
    async with covey.Node("camera"):
        with pytest.raises(LookupError, match=r"'camra'.*\['camera'\]"), covey_network.cut("camera", "camra"):
            block()


@pytest.mark.parametrize("error", [KeyboardInterrupt, asyncio.CancelledError])
def test_a_cut_can_be_interrupted_before_its_node_has_started(covey_network, error):
    with pytest.raises(error), covey_network.cut("camera"):
        raise error


@pytest.mark.slow
@pytest.mark.newest_python
@pytest.mark.parametrize("method", sorted({"spawn", "forkserver"} & set(get_all_start_methods())))
def test_children_of_multiprocessing_are_in_the_current_network(method):
    program = f"""
import multiprocessing
from covey.mesh.environment import current_test_network
from covey.testing import network

def check_child():
    with multiprocessing.get_context({method!r}).Pool(1) as pool:
        assert pool.apply(current_test_network) == current_test_network()

check_child()
for _ in range(2):
    with network():
        check_child()
check_child()
"""
    subprocess.run([sys.executable, "-c", program], check=True, timeout=120)


def test_a_node_in_place_of_its_name_is_an_error(covey_network):
    with pytest.raises(TypeError, match="names of nodes"), covey_network.cut(covey.Node("camera")):
        pass


async def test_without_shared_memory_only_a_cut_fails(monkeypatch):
    def refuse(*arguments, **options):
        raise PermissionError("the sandbox forbids it")

    monkeypatch.setattr(switch, "SharedMemory", refuse)
    with network() as own:
        async with covey.Node("one") as one, covey.Node("two"):
            await one.wait_for_peers(1, timeout=30)
            with pytest.raises(OSError, match=r"shared memory.*sandbox"), own.cut("one"):
                pass


@pytest.fixture
def three_ports(monkeypatch):
    """Leave three networks, below the range that other tests use."""
    monkeypatch.setattr(covey.testing, "_PORTS", ports := range(19_990, 19_996, 2))
    return list(ports)


def test_a_network_without_nodes_keeps_its_port_until_it_ends(three_ports):
    for _ in range(2):
        with ExitStack() as stack:
            ports = [stack.enter_context(network()) and isolation_port() for _ in three_ports]
            assert sorted(ports) == three_ports
            with pytest.raises(OSError, match="two free UDP ports from 19990 to 19995"):
                stack.enter_context(network())


async def test_nodes_of_two_networks_do_not_meet():
    with network():
        one, two = covey.Node("one"), covey.Node("two")
        with network():
            outsider = covey.Node("outsider", interface="no such interface")
    async with outsider, one, two:
        await one.wait_for_peers(1, timeout=30)
        assert [peer.name for peer in one.peers()] == ["two"]
        assert not outsider.peers()


@pytest.mark.parametrize("ports", [None, str(DEFAULT_PORTS)])
async def test_nodes_avoid_the_ports_of_real_nodes_unless_they_are_given(ports):
    with network():
        async with covey.Node("one", ports=ports) as node:
            assert (parse_tcp(node.endpoint, for_bind=False).port in DEFAULT_PORTS) == bool(ports)


async def test_a_test_does_not_reach_a_real_node_through_its_seed(loopback, unused_tcp_port):
    seed = f"127.0.0.1:{unused_tcp_port}"
    created_on_import = covey.Node("early", interface=loopback, seeds=seed)
    async with covey.Node("real", interface=loopback, gossip_bind=f"tcp://{seed}") as real:
        with network():
            async with created_on_import, covey.Node("test", seeds=seed, gossip_connect=seed) as node:
                await node.connect(seed)
                await node.wait_for_peers(1, timeout=30)
                async with covey.Node("another test") as last:
                    await last.wait_for_peers(2, timeout=30)
                assert not real.directory()
