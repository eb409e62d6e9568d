import json
import shutil
import subprocess
import sys

import pytest

from covey.tools.bench.multicast import measure, segment
from covey.tools.bench.multicast.measure import NAMES
from covey.tools.bench.multicast.segment import NamespaceError, Segment, Shell
from covey.tools.main import run
from tests.conftest import missing
from tests.marks import linux_only

QUICK = ("--rounds", "1", "--seconds", "0.05", "--json")


@pytest.mark.lan
def test_covey_is_measured_with_and_without_loss(capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["bench", "multicast-1k", "multicast-loss-10", *QUICK, "--only", "covey"]) == 0
    calm, rough = map(json.loads, capsys.readouterr().out.splitlines())
    for printed in (calm, rough):
        result = printed["results"]["covey"]
        assert result["median"] > 0
        assert (result["details"]["lost"], result["details"]["misplaced"]) == (0.0, 0.0)


@pytest.mark.lan
@pytest.mark.interop
def test_libzmq_is_compared_with_covey(capsys: pytest.CaptureFixture[str]) -> None:
    if "libzmq" not in measure.interpreters(("libzmq",)):
        missing("no Python with a pyzmq that has pgm")
    assert run(["bench", "multicast-delay-0", *QUICK]) == 0
    printed = json.loads(capsys.readouterr().out)
    assert printed["unit"] == "ms"
    assert set(printed["ratios"]["covey"]) == {"libzmq"}


@pytest.mark.lan
def test_hosts_drop_packets_as_configured() -> None:
    with Segment(2) as lan:
        ping = lan.command(1, [sys.executable, "-c", PROBE, lan.address(2)])
        for percent, heard in ((0, True), (100, False)):
            lan.set_loss(percent)
            assert (subprocess.run(ping, check=False).returncode == 0) is heard


PROBE = """
import socket, sys
sock = socket.socket()
sock.settimeout(0.3)
try:
    sock.connect((sys.argv[1], 9))
except ConnectionRefusedError:
    sys.exit(0)
except OSError:
    sys.exit(1)
"""


@pytest.mark.integration
def test_a_missing_prerequisite_is_reported_in_one_line(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(shutil, "which", lambda name: None if name == "nft" else f"/bin/{name}")
    assert run(["bench", "multicast-1k", "--only", "covey"]) == 2
    error = capsys.readouterr().err
    assert "nft not found" in error
    assert error.count("\n") == 1


@linux_only("the benchmark needs network namespaces")
def test_a_failing_step_is_reported_in_one_line(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(segment, "_may_unshare", lambda: True)

    def refuse(_argv: object) -> Shell:
        raise NamespaceError("unshare failed: Operation not permitted")

    monkeypatch.setattr(segment, "Shell", refuse)
    with pytest.raises(NamespaceError, match="not permitted; it creates a virtual network"), Segment(2):
        pass


@pytest.mark.parametrize("option", [("--size", "3"), ("--count", "3"), ("--peers", "3"), ("--mixed",)])
def test_options_of_other_cases_are_refused(
    option: tuple[str, ...], capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(["bench", "multicast", *option]) == 2
    assert "the multicast cases do not support" in capsys.readouterr().err


def test_every_scenario_can_be_named() -> None:
    assert len(set(NAMES)) == len(NAMES) > 10


def test_costs_are_a_share_of_the_data() -> None:
    before = {"cpu": 1.0, "octets": 0.0, "repair_octets": 0.0, "naks": 0.0}
    after = {"cpu": 1.5, "octets": 1e6, "repair_octets": 1e5, "naks": 7.0}
    assert measure._costs(before, after) == {"cost": 500.0, "repairs": 10.0, "naks": 7.0}
