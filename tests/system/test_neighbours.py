"""The kernel's neighbour tables."""

import json
import subprocess

import pytest

from covey.system.neighbours import neighbour_tables


@pytest.mark.lan
def test_the_limits_are_those_that_ip_shows():
    shown = json.loads(subprocess.check_output(["ip", "-json", "ntable", "show"]))
    limits = {row["family"]: row["thresh3"] for row in shown if "thresh3" in row}
    tables = {table.protocol: table for table in neighbour_tables()}
    assert tables["ipv4"].limit == limits["inet"]
