"""Tests under the emulation of macOS in `sitecustomize.py`."""

import asyncio
import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

import covey
from tests.lan.host import environment
from tests.tools.cli import covey_command

pytestmark = pytest.mark.repetition

ROOT = Path(__file__).parents[3]
MACOS = environment({"PYTHONPATH": f"{Path(__file__).parent}{os.pathsep}{ROOT / 'src'}"})
ONLY_ON_LINUX = (
    "an_abstract_socket",
    "a_receiver_that_died",  # the kernel reports who refused a datagram
    "a_source_address",  # 127.0.0.2, as in the next three
    "a_name_may_resolve",
    "changes_of_a_name",
    "behind_one_balancer",
    "without_ipv6_in_the_kernel",  # replaces Linux's socket class
)
COMMANDS = (
    "agents_report_each_other_and_say_goodbye",
    "a_published_message_reaches_every_subscriber",
    "a_program_answers_calls",
    "peers_are_listed",
    "the_demo_loses_nothing",
)


@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    "tests",
    [
        "tests/mesh/test_node.py",
        "tests/blocking/test_both.py",
        " ".join(f"tests/tools/commands/test_on_loopback.py::test_{name}" for name in COMMANDS),
        "tests/transports/test_ipc.py tests/transports/test_tcp.py tests/transports/udp "
        "tests/messaging/test_dgram.py tests/messaging/test_radio_dish.py tests/mesh/connections/test_prober.py "
        "tests/discovery/gossip/test_source.py",
        "tests/transports/multicast/test_links.py tests/messaging/test_multicast_sockets.py",
        "tests/transports/cuts",
    ],
    ids=["mesh", "blocking", "commands", "sockets", "multicast", "cuts"],
)
def test_the_linux_tests_pass_on_emulated_macos(tests: str) -> None:
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", *tests.split()]
    command += ["-k", f"not ({' or '.join(ONLY_ON_LINUX)})"]
    done = subprocess.run(command, cwd=ROOT, env=MACOS, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def test_covey_detects_the_emulation_as_macos() -> None:
    program = """
import sys, covey.system.sockets as sockets
assert sys.platform == "linux" and sockets.sys.platform == "darwin"
assert not hasattr(sockets.socket, "SOCK_NONBLOCK")
"""
    subprocess.run([sys.executable, "-c", program], env=MACOS, check=True)


def test_many_connections_are_measured_without_proc() -> None:
    command = covey_command("bench", "connections", "--rounds", "1", "--peers", "600", "--json")
    done = subprocess.run(
        [*command, "--only", "covey"], env=MACOS, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr
    assert 1 < json.loads(done.stdout)["results"]["covey"]["median"] < 100


async def test_a_node_on_linux_and_commands_on_macos_talk(loopback: str, tmp_path: Path) -> None:
    secret = covey.Secret.generate()
    secret.save(tmp_path / "secret")
    options = ("--secret-file", str(tmp_path / "secret"), "--interface", loopback)

    async def run(*words: str) -> bytes:
        command = covey_command(words[0], *options, *words[1:])
        process = await asyncio.create_subprocess_exec(*command, env=MACOS, stdout=subprocess.PIPE)
        return (await process.communicate())[0]

    async with (
        asyncio.timeout(60),
        covey.Node("linux", secret=secret, interface=loopback) as node,
        node.subscribe("temp/") as readings,
        node.serve("upper", lambda call: call.data.upper()),
    ):
        assert await run("call", "--wait", "30", "upper", "hello") == b"HELLO\n"
        await run("pub", "--wait", "30", "temp/kitchen", "21.5")
        assert (await anext(aiter(readings))).data == b"21.5"


def test_the_doctor_explains_the_permission_for_the_local_network(loopback: str) -> None:
    command = covey_command("doctor", "--interface", loopback, "--wait", "0.5")
    done = subprocess.run(command, env=MACOS, capture_output=True, text=True, check=False)
    assert "Privacy & Security, Local Network" in done.stdout, done.stderr
    assert "receives its own multicast4 beacons on lo" in done.stdout
    assert "FAULT" not in done.stdout
    assert "ip route" not in done.stdout
