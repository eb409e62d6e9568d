"""The benchmarks in the repository keep running."""

import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.repetition


def table_of(benchmark, *arguments):
    """Run a benchmark, and return the cells of the table that it prints."""
    command = [sys.executable, "-m", f"benchmarks.{benchmark}", *arguments]
    printed = subprocess.check_output(command, text=True, cwd=Path(__file__).parents[1])
    return [[cell.strip() for cell in line.strip("|").split("|")] for line in printed.splitlines()]


@pytest.mark.lan
@pytest.mark.needs("lcm")
@pytest.mark.needs("zenoh")
def test_the_fan_out_benchmark_runs_every_program() -> None:
    programs = ["covey", "covey-tcp", "cyclonedds", "lcm", "zenoh"]
    if sys.version_info >= (3, 15):
        programs.remove("cyclonedds")  # It has no wheels, so the group `interop` leaves it out.
    heading, _, wire_bytes, *_ = table_of("fan_out", "--smoke", "--programs", ",".join(programs), "12")
    assert heading[3:] == programs
    assert all(float(ratio) > 0 for ratio in wire_bytes[3:])


@pytest.mark.slow
@pytest.mark.lan
@pytest.mark.needs("nats")
@pytest.mark.needs("zenoh")
def test_the_traffic_benchmark_runs_every_program() -> None:
    programs = "covey,zenoh,zenoh-asyncio,nats,covey-authority,covey-blocking"
    rows = table_of("traffic", "small-array", "call", "--smoke", "--rounds=1", "--programs", programs)[2:]
    assert [sum("(" in cell for cell in row) for row in rows] == [5, 5]


@pytest.mark.slow
@pytest.mark.lan
@pytest.mark.needs("zenoh")
def test_the_traffic_benchmark_runs_on_one_machine() -> None:
    rows = table_of("traffic", "6-MB-4", "--one-machine", "--smoke", "--rounds=1", "--programs=covey,zenoh")[
        2:
    ]
    assert [(row[0], "(" in row[2]) for row in rows] == [("6-MB-4", True)]


@pytest.mark.lan
@pytest.mark.needs("zmq")
def test_the_benchmark_of_patterns_runs_every_case() -> None:
    heading, _, *rows = table_of("patterns", "--smoke", "--rounds=1", "--default-hwm")
    assert heading[1:] == ["pyzmq on libzmq", "pyzmq on covey", "`covey.blocking`", "covey with asyncio"]
    assert [sum("(" in cell for cell in row) for row in rows] == [3, 3, 3, 3, 2, 3, 2, 2, 3, 3, 3, 3]


@pytest.mark.lan
@pytest.mark.needs("nats")
def test_the_benchmark_of_busy_workers_runs_both_programs() -> None:
    rows = table_of("busy_workers", "--workers=2", "--callers=2", "--seconds=0.3")[2:]
    assert [(row[0], " ms" in row[1]) for row in rows] == [("covey", True), ("nats", True)]


@pytest.mark.lan
def test_the_fan_out_benchmark_applies_its_faults() -> None:
    scenarios = ["loss", "full-link", "forgotten", "1"]
    rows = table_of("fan_out", "--smoke", *scenarios, "--programs", "covey")[2:]
    assert {row[0] for row in rows} == set(scenarios)


@pytest.mark.lan
@pytest.mark.needs("zenoh")
@pytest.mark.needs("zmq")
def test_the_benchmark_of_commands_runs_each_one() -> None:
    rows = table_of("commands", "--rounds=1")[2:]
    commands = ["floor", "pub", "get", "call", "find", "peers"]
    assert [row[0].split()[0] for row in rows] == [*commands, "publish", "publish", "one", "one"]


@pytest.mark.slow
@pytest.mark.lan
@pytest.mark.interop
@pytest.mark.needs("zenoh")
@pytest.mark.needs("zmq")
def test_the_benchmark_of_features_runs_every_counterpart() -> None:
    cases = ["reads-1", "bursts-5", "jobs", "lines", "history-100"]
    rows = table_of("features", *cases, "--smoke", "--rounds=1")[2:]
    counterparts = [row[2].partition(":")[0] for row in rows]
    assert counterparts == ["zenoh", "libzmq", "zenoh", "zenoh", "mosquitto", "sqlite3", "sqlite3"]


@pytest.mark.slow
@pytest.mark.lan
@pytest.mark.interop
@pytest.mark.needs("zmq")
@pytest.mark.needs("mcap")
@pytest.mark.needs("paho")
@pytest.mark.parametrize(
    ("cases", "counterparts"),
    [
        ("dns http mqtt", ["dnsmasq", *["aiohttp"] * 2, *["mosquitto"] * 3]),
        ("play retain", ["mcap", *["mosquitto"] * 2]),
        ("pgm new-sockets threads", ["libzmq"] * 4),
        ("members", ["2 machines"] * 6),
    ],
    ids=["gateways", "storage", "sockets", "members"],
)
def test_the_benchmark_of_features_takes_other_names(cases, counterparts) -> None:
    rows = table_of("features", *cases.split(), "--smoke", "--rounds=1", "--name=probes")[2:]
    assert [row[2].partition(":")[0] for row in rows] == counterparts


@pytest.mark.slow
@pytest.mark.lan
@pytest.mark.needs("zenoh")
def test_the_benchmark_of_a_full_link_runs_both_programs() -> None:
    rows = table_of("full_link", "covey", "zenoh-small-buffer", "--rounds=1", "--seconds=1")[2:]
    assert [row[0] for row in rows] == ["covey", "zenoh-small-buffer"]


@pytest.mark.slow
@pytest.mark.lan
@pytest.mark.needs("zenoh")
def test_the_fleet_benchmark_runs_every_program() -> None:
    rows = table_of("fleet", "--nodes=3", "--settle=0", "--rest=0.1")
    assert rows[0] == ["3 nodes", "covey, idle", "covey", "zenoh", "zenoh, clients"]
    assert all(int(count) > 0 for count in rows[2][2:])


@pytest.mark.lan
@pytest.mark.needs("zenoh")
def test_the_fleet_benchmark_measures_a_node_alone() -> None:
    heading, _, connections, *_ = table_of("fleet", "--idle", "--nodes=1", "--settle=0", "--rest=0.1")
    assert heading[1:] == ["covey", "covey, beacons only", "zenoh"]
    assert connections[1:] == ["0", "0", "0"]


@pytest.mark.integration
@pytest.mark.parametrize("options", [["--routed"], ["--whole", "--authority"]], ids=["crowd", "whole"])
def test_the_benchmark_of_one_node_measures_every_step(options):
    heading, _, *rows = table_of("per_node", "--nodes=6", *options)
    assert heading[1:] == ["6 nodes"]
    assert {"`covey peers`", "`covey call --all`", "`map`: workers busy"} < {name for name, _ in rows}
    assert all(figure[0].isdigit() for _, figure in rows)


_SLOW_CALLS = """
import asyncio
import covey

async def call(*arguments, original=covey.Node.call, **options):
    await asyncio.sleep(0.1)
    return await original(*arguments, **options)

covey.Node.call = call
"""


@pytest.mark.needs("pydantic")
def test_the_comparison_of_workloads_finds_an_injected_slowdown(tmp_path):
    root = Path(__file__).parents[1]
    for folder in ("src", "tests"):
        (tmp_path / folder).symlink_to(root / folder)
    (tmp_path / "sitecustomize.py").write_text(_SLOW_CALLS)
    lines = [cells[0] for cells in table_of("compare", str(root), "--new", str(tmp_path), "--seeds=1")]
    assert any(line.startswith("WORSE  delay") for line in lines)
    assert lines[-1] == "1 of 1 workloads are worse in some figure, 0 better"


@pytest.mark.needs("pydantic")
def test_the_comparison_measures_a_viewer_next_to_reliable_messages_and_an_outage():
    from benchmarks.compare.workloads import choose

    spec = choose(82)
    assert (spec["wait"], spec["outage"], spec["overlap"]) == (True, 3, {"latest": True})
    lines = [cells[0] for cells in table_of("compare", str(Path(__file__).parents[1]), "--seeds=82")]
    assert "topics, viewer's frames: the median of new over old is 1.00" in lines
    assert lines[-1] == "0 of 1 workloads are worse in some figure, 0 better"


@pytest.mark.needs("pydantic")
def test_the_default_workloads_have_each_outage_with_and_without_waiting():
    from benchmarks.compare.__main__ import _DEFAULT_SEEDS, _seeds
    from benchmarks.compare.workloads import choose

    specs = map(choose, _seeds(_DEFAULT_SEEDS))
    covered = {(spec["wait"], spec["outage"]) for spec in specs if "wait" in spec}
    assert covered == {(wait, outage) for wait in (False, True) for outage in (0, 0.5, 3)}


@pytest.mark.lan
@pytest.mark.interop
def test_the_file_benchmark_runs_every_program():
    options = ["--receivers", "2", "--link", "200", "--megabytes", "2", "--files", "20"]
    rows = table_of("send", *options, "--cases", "loss", "changed")[2:]
    assert [row[2] for row in rows] == ["covey", "uftp", "rsync"] * 2
    assert all(float(row[5]) > 1 for row in rows[:3])
    assert float(rows[3][5]) < 0.5


@pytest.mark.slow
@pytest.mark.lan
def test_the_file_benchmark_times_the_options_of_send():
    cases = ["exclude", "keep", "bwlimit"]
    rows = table_of("send", "--cases", *cases, "--programs=covey", "--scale=0.02")[2:]
    assert [row[0] for row in rows if " s" in row[2]] == cases


@pytest.mark.slow
@pytest.mark.lan
def test_the_benchmark_of_growth_measures_every_role() -> None:
    heading, _, *rows = table_of("growth", "--jobs=160", "--settle=0", "--work-every=33", "--kill-every=20")
    assert heading[1:] == ["seed", "member", "subscriber", "provider", "agent", "keeper", "broker"]
    assert [row[0] for row in rows[-2:]] == ["160", "factor"]
