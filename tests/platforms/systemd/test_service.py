"""`covey install` behind sudo, on hosts with a real systemd."""

import json
import re
import sys
from pathlib import Path

import pytest

pytestmark = [pytest.mark.repetition, pytest.mark.slow, pytest.mark.timeout(1800)]

GUIDE = (Path(__file__).parents[3] / "docs/deployment.md").read_text(encoding="utf-8")
PYTHON = f"python{sys.version_info.major}.{sys.version_info.minor}"
PIP, INSTALL = re.search(
    r"```sh\n(.*)\n(.*) 69-bacon-zenith\n```", GUIDE.replace("python3.14", PYTHON)
).groups()
"""The guide's first two commands, without the code."""
BY_THE_PREVIOUS_GUIDE = """
sudo ln -sf /opt/covey/bin/covey /usr/local/bin/covey
sudo groupadd --system covey
sudo usermod -aG covey ada
echo '@daily root /opt/covey/bin/covey peers >/dev/null 2>&1' | sudo install -D /dev/stdin /etc/cron.d/covey
sudo tee /etc/systemd/system/covey-agent.service <<END
[Service]
Type=notify
ExecStart=/opt/covey/bin/covey agent --http 8670
DynamicUser=yes
SupplementaryGroups=covey
StateDirectory=covey-agent
Environment=COVEY_TRUST=secret
[Install]
WantedBy=multi-user.target
END
"""
STATE = """
systemctl show --property=InvocationID covey-agent covey-daily.timer systemd-resolved
stat --format='%n %z' /etc/systemd/system/covey-* /etc/covey/agent.toml /etc/group
"""
"""Prints what a repeated installation must not change."""


def wait_for_name(machine, other, domain="covey.internal"):
    address = re.search(r"([\d.]+)/", other.run("ip -4 -brief address show host0"))[1]
    machine.wait_for(f"getent ahostsv4 {other.name}.{domain} | grep -w {address}")


def test_two_machines_are_installed_upgraded_rebooted_removed_and_undone(rack):
    office, cellar = rack.boot("office", "cellar")
    office.run(f"cd /previous; {PIP}; {BY_THE_PREVIOUS_GUIDE}")
    cellar.run(f"cd /src; {PIP}; sudo ufw --force enable")

    # A new machine behind a firewall joins a mesh of the previous release.
    with office.start("sudo covey invite --new --system --json 2>/dev/null") as invitation:
        (code,) = json.loads(invitation.stdout.readline())["codes"]
        output = cellar.run(f"{INSTALL} {code}", status=1)
        assert invitation.wait(60) == 0
    office.run("sudo systemctl enable --now covey-agent")
    before_pairing = output.partition("can use it")[0]
    cellar.run("\n".join(re.findall(r"^  (sudo ufw .*)", before_pairing, re.M)))
    state = cellar.run(STATE)
    cellar.run(f"{INSTALL} {code}")
    cellar.run(f"{INSTALL} --new", status=2)
    assert cellar.run(STATE) == state
    wait_for_name(cellar, office)
    cellar.run("exec 3<>/dev/tcp/127.0.0.1/8670; covey find; sudo systemctl reload covey-agent")

    # The machine of the previous guide is upgraded, keeps its own unit, and then changes over as instructed.
    office.run("cd /src; sudo /opt/covey/bin/pip install --quiet --upgrade '.[agent]'")
    state = office.run(STATE.replace(" /etc/covey/agent.toml", ""))
    refusal = office.run(INSTALL, status=2)
    assert office.run(STATE.replace(" /etc/covey/agent.toml", "")) == state
    office.run(re.search(r"run `(.*?)`", refusal)[1])
    assert "/etc/cron.d/covey" in office.run(INSTALL)

    rack.boot("office", "cellar")
    wait_for_name(office, cellar)
    wait_for_name(cellar, office)
    cellar.run("systemctl is-active covey-daily.timer; sudo systemctl start covey-daily")

    office.run("sudo covey remove cellar --yes")
    office.wait_for("getent hosts office.covey.internal && ! getent hosts cellar.covey.internal")

    cellar.run(f"{INSTALL} --undo")
    assert cellar.run("sudo find /etc/systemd -name 'covey*'") == ""
    cellar.run("systemctl is-active covey-agent", status=3)
    cellar.run("getent hosts example.com; ls /etc/covey/agent.toml; sudo ls /etc/covey/covey/secret")

    # The removed machine begins a mesh of its own, whose name systemd must not interpret.
    cellar.run(f"""{INSTALL} --new --mesh 'lab "%h" $2'""")
    wait_for_name(cellar, cellar, "lab-h-2.internal")
