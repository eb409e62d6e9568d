"""The units of `covey install`, the examples and docs/deployment.md are valid, and work as that page says."""

import re
import shlex
import shutil
import signal
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

import covey.blocking as covey
from covey.security.member_files import make_folder, system_store
from covey.tools.install.units import AGENT, JOB, TIMER, unit_text
from tests.conftest import missing
from tests.marks import linux_only
from tests.test_documentation import unknown_words

ROOT = Path(__file__).parents[1]
PAGE = (ROOT / "docs/deployment.md").read_text(encoding="utf-8")
FILES = dict(re.findall(r"```python\n# (\S+)\n(.*?)```", PAGE, re.S))
DROP_INS = re.findall(r"```ini\n(\[Service\]\n.*?)```", PAGE, re.S)
EXAMPLES = {
    path.relative_to(ROOT).as_posix(): path.read_text(encoding="utf-8")
    for path in sorted(ROOT.glob("examples/**/*.service"))
}
UNIT = EXAMPLES["examples/systemd/thermometer.service"]
INSTALLED = {
    unit.name: unit_text(
        unit, covey="/opt/covey/bin/covey", mesh='a "b" %z\\\nc', trust="secret", group="covey"
    )
    for unit in (AGENT, JOB, TIMER)
}


def setting(unit, name):
    return re.search(rf"^{name}=(.*)$", unit, re.M)[1]


@pytest.mark.integration
def test_systemd_accepts_every_unit(tmp_path):
    if shutil.which("systemd-analyze") is None:
        missing("needs systemd-analyze")
    units = INSTALLED | {name.replace("/", "-"): text for name, text in EXAMPLES.items()}
    units |= {f"drop-in-{index}.service": INSTALLED[AGENT.name] + text for index, text in enumerate(DROP_INS)}
    assert len(units) >= 13
    for name, text in units.items():
        (tmp_path / name).write_text(re.sub(r"(/opt|%h)/covey/bin/\w+", sys.executable, text))
    command = ["systemd-analyze", "verify", *(tmp_path / name for name in units)]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    # systemd only warns of a setting that it cannot parse.
    criticized = [name for name in units if name in done.stdout + done.stderr]
    assert (done.returncode, criticized) == (0, []), done.stderr


def test_the_page_links_every_example_and_shows_the_first_as_it_is():
    assert [name for name in EXAMPLES if f"(../{name})" not in PAGE] == []
    assert UNIT.partition("\n")[2] in PAGE


def test_the_commands_with_a_path_exist():
    texts = "\n".join([PAGE, *EXAMPLES.values(), *INSTALLED.values()]).replace('covey"', "covey")
    lines = re.findall(r"/bin/(covey [a-z][^`\n]*)", texts)
    assert len(lines) >= 15
    assert [word for line in lines for word in unknown_words(line)] == []


def test_a_newer_python_does_not_delete_the_program():
    (cleared,) = re.findall(r"venv --clear (/[\w/]+)", PAGE)
    assert [Path(name).is_relative_to(cleared) for name in FILES] == [False]


@pytest.mark.integration
@linux_only("the commands are for GNU sed")
def test_the_scripted_maintenance_can_be_repeated(tmp_path):
    turn_on, turn_off = re.findall(
        r"^sudo (sed .*) \S+$", (ROOT / "docs/catalog.md").read_text("utf-8"), re.M
    )
    config = tmp_path / "agent.toml"
    original = "[offer.web]\nport = 80\n"
    config.write_text(original)
    for command, expected in ((turn_on, {"maintenance": "new disk"}), (turn_off, {})):
        for _ in range(2):
            subprocess.run([*shlex.split(command), config], check=True)
            assert tomllib.loads(config.read_text()) == tomllib.loads(original) | expected


@pytest.mark.integration
def test_the_program_uses_the_machines_membership_and_stops_as_its_unit_expects(covey_network, monkeypatch):
    for assignment in re.findall("^Environment=(.*)", UNIT, re.M):
        monkeypatch.setenv(*assignment.split("="))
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
