"""The doctor omits what is not in use, but never a fault, and ends with a verdict."""

import os
import subprocess
import sys

import pytest

from covey.tools.doctor.facts import Finding, Verdict, fault, note, ok, warning
from covey.tools.doctor.summary import in_use, verdict_line
from tests.tools.cli import covey_environment, run_covey

UNUSED = [
    *(note(check, "absent") for check in ("tipc", "igmp", "dns", "flooding")),
    *(warning(check, "for other programs", "") for check in ("names", "multicast route")),
]


def test_unused_features_are_omitted_unless_they_are_requested_or_faulty():
    assert in_use(UNUSED, (), has_peer=False) == []
    assert [found.check for found in in_use(UNUSED, ["tipc"], has_peer=True)] == ["tipc", "flooding"]
    kept = [Finding(found.check, Verdict.FAULT, "") for found in UNUSED]
    kept += [ok("dns", ""), warning("igmp", "", ""), note("firewall", "")]
    assert in_use(kept, (), has_peer=False) == kept


@pytest.mark.parametrize(
    ("findings", "words"),
    [
        ([ok("port", ""), note("firewall", "")], "no problem was found"),
        ([warning("mtu", "", "")] * 2, "see the 2 warnings"),
        ([warning("mtu", "", ""), fault("arp", "", "")], "fix the fault"),
    ],
)
def test_the_verdict_follows_the_worst_finding(findings, words):
    assert words in verdict_line(findings)


@pytest.mark.integration
@pytest.mark.parametrize("options", [[], ["--all"]])
def test_the_report_names_the_mesh_and_ends_with_the_verdict(loopback, options):
    words = ["doctor", "--interface", loopback, "--wait", "0.2", "--mesh", "lab", *options]
    output = run_covey(*words).stdout
    assert "the mesh 'lab' is encrypted, and private" in output
    assert not os.path.exists(os.environ["XDG_CONFIG_HOME"])
    assert ("DNS at" in output) == bool(options)
    assert output.splitlines()[-1].startswith("verdict: ")


@pytest.mark.integration
@pytest.mark.parametrize("verb", ["peers", "doctor"])
def test_etcd_without_aiohttp_is_the_same_error_as_in_other_commands(loopback, verb):
    code = "import sys; sys.modules['aiohttp'] = None; from covey.tools.main import run; sys.exit(run(sys.argv[1:]))"
    words = [verb, "--interface", loopback, "--wait", "0.2", "--etcd", "http://127.0.0.1:1"]
    command = [sys.executable, "-c", code, *words]
    done = subprocess.run(command, env=covey_environment(), capture_output=True, text=True, check=False)
    assert done.returncode == 2, done.stderr
    assert done.stderr.endswith("needs an HTTP client: pip install aiohttp\n")
