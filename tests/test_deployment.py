"""The units of docs/deployment.md are valid, and their commands run and stop as the page says."""

import re
import shlex
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

import covey.blocking as covey
from covey.security.member_files import make_folder, system_store
from tests.conftest import missing
from tests.test_documentation import unknown_words

DOCS = Path(__file__).parents[1] / "docs"
PAGE = (DOCS / "deployment.md").read_text(encoding="utf-8")
FILES = dict(re.findall(r"```(?:ini|python)\n# (\S+)\n(.*?)```", PAGE, re.S))
UNIT = FILES["/etc/systemd/system/thermometer.service"]
VARIANTS = re.findall(
    r"^\| .* \| (.*`\w+=.*) \|$", PAGE.partition("| service | lines |")[2].partition("\n\n")[0], re.M
)
"""The cells of the table that says how other services differ from `UNIT`."""


def setting(unit, name):
    return re.search(rf"^{name}=(.*)$", unit, re.M)[1]


def unit_with(variant):
    """Return the page's unit with the settings in a row's first sentence, which replace those of the same name."""
    unit = UNIT
    for name, value in re.findall(r"`(\w+)=([^`]+)`", variant.partition(". ")[0]):
        section = {"RequiresMountsFor": "[Unit]\n", "WantedBy": "[Install]\n"}.get(name, "[Service]\n")
        unit = re.sub(rf"^{name}=.*\n", "", unit, flags=re.M).replace(section, f"{section}{name}={value}\n")
    return unit


@pytest.mark.integration
@pytest.mark.parametrize("variant", ["", *VARIANTS], ids=range(len(VARIANTS) + 1))
def test_systemd_accepts_the_unit(tmp_path, variant):
    if shutil.which("systemd-analyze") is None:
        missing("needs systemd-analyze")
    unit = tmp_path / "documented.service"
    unit.write_text(re.sub(r"=(/opt|%h)/covey/bin/\w+", f"={sys.executable}", unit_with(variant)))
    done = subprocess.run(["systemd-analyze", "verify", unit], capture_output=True, text=True, check=False)
    assert (done.returncode, unit.name in done.stdout + done.stderr) == (0, False), done.stderr
    assert setting(UNIT, "DynamicUser") == "yes"


def test_the_commands_with_a_path_exist():
    lines = re.findall(r"/bin/(covey [a-z][^`\n]*)", PAGE)
    assert len(lines) >= 5
    assert [word for line in lines for word in unknown_words(line)] == []


@pytest.mark.integration
def test_the_program_uses_the_machines_membership_and_stops_as_its_unit_expects(covey_network, monkeypatch):
    monkeypatch.setenv(*setting(UNIT, "Environment").split("="))
    command = [sys.executable, "-c", FILES[shlex.split(setting(UNIT, "ExecStart"))[-1]]]
    refused = subprocess.run(command, capture_output=True, text=True, check=False)
    assert re.search("has not joined.*--system", refused.stderr)
    covey.Secret.generate().save(f"{make_folder('covey', system_store())}/secret")
    with covey.Node() as node, node.subscribe("temp/") as readings, subprocess.Popen(command) as program:
        try:
            assert readings.next(timeout=60).value == 21.5
            program.send_signal(signal.SIGTERM)
            assert program.wait(60) == int(setting(UNIT, "SuccessExitStatus"))
        finally:
            program.kill()
