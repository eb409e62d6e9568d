"""The benchmarks in the repository keep running."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest


def fan_out(*arguments: str) -> list[list[str]]:
    command = [sys.executable, "-m", "benchmarks.fan_out", "--smoke", *arguments]
    printed = subprocess.check_output(command, text=True, cwd=Path(__file__).parents[1])
    return [[cell.strip() for cell in line.strip("|").split("|")] for line in printed.splitlines()]


@pytest.mark.lan
@pytest.mark.needs("cyclonedds")
@pytest.mark.needs("lcm")
@pytest.mark.needs("zenoh")
def test_the_fan_out_benchmark_runs_every_program() -> None:
    heading, _, wire_bytes, *_ = fan_out("12")
    assert heading[3:] == ["covey", "covey-tcp", "cyclonedds", "lcm", "zenoh"]
    assert all(float(ratio) > 0 for ratio in wire_bytes[3:])


@pytest.mark.slow
@pytest.mark.lan
@pytest.mark.needs("nats")
@pytest.mark.needs("zenoh")
def test_the_traffic_benchmark_runs_every_program() -> None:
    programs = "covey,zenoh,nats,covey-authority,covey-blocking"
    command = [
        sys.executable,
        "-m",
        "benchmarks.traffic",
        "small-array",
        "call",
        "--rounds=1",
        "--programs",
        programs,
    ]
    rows = subprocess.check_output(command, text=True, cwd=Path(__file__).parents[1]).splitlines()[2:]
    assert [row.count("(") for row in rows] == [4, 4]


@pytest.mark.lan
def test_the_fan_out_benchmark_applies_its_faults() -> None:
    scenarios = ["loss", "full-link", "forgotten", "1"]
    assert {row[0] for row in fan_out(*scenarios, "--programs", "covey")[2:]} == set(scenarios)


@pytest.mark.lan
def test_the_benchmark_of_commands_runs_each_one() -> None:
    command = [sys.executable, "-m", "benchmarks.commands", "--rounds=1"]
    rows = subprocess.check_output(command, text=True, cwd=Path(__file__).parents[1]).splitlines()[2:]
    assert [row.split()[1] for row in rows] == ["floor", "pub", "get", "call", "find", "peers"]


@pytest.mark.slow
@pytest.mark.lan
@pytest.mark.needs("zenoh")
def test_the_benchmark_of_a_full_link_runs_both_programs() -> None:
    command = [sys.executable, "-m", "benchmarks.full_link", "covey", "zenoh", "--rounds=1", "--seconds=1"]
    rows = subprocess.check_output(command, text=True, cwd=Path(__file__).parents[1]).splitlines()[2:]
    assert [row.split()[1] for row in rows] == ["covey", "zenoh"]


@pytest.mark.slow
@pytest.mark.lan
@pytest.mark.needs("zenoh")
def test_the_fleet_benchmark_runs_every_program() -> None:
    command = [sys.executable, "-m", "benchmarks.fleet", "--nodes=3", "--settle=0", "--rest=0.1"]
    rows = subprocess.check_output(command, text=True, cwd=Path(__file__).parents[1]).splitlines()
    assert rows[0] == "| 3 nodes | covey, idle | covey | zenoh |"
    assert all(int(count) > 0 for count in rows[2].strip("|").split("|")[2:])
