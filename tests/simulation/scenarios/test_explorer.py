"""A fixed set of the explorer's seeds keeps every promise, and a seed always gives the same run."""

import json
import os
import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.marks import further_seeds_repeat
from tests.simulation.explorer.old_bugs import OLD_BUGS

pytestmark = [pytest.mark.slow, pytest.mark.timeout(2700)]  # `.ci/run` gives them a low priority.

SEEDS = [
    *(f"{first}-{first + 19}" for first in range(1, 100, 20)),
    *(f"{seeds} {part}" for seeds in ("1-4", "5-20") for part in ("--trial", "--brief")),
    *(f"{seeds} --state" for seeds in ("1,3,4,21", "5-12", "13-20", "51,67,77,96,112,842,853")),
    *(
        f"{seeds} --state"
        for seeds in ("160,274,429,563,827,844", "1018,1056,1071,1265,1304,1376,1441,1505,2350,2367")
    ),
    "1-2 --nodes 2 --faults congest",
    "1-2 --nodes 2 --faults flap congest stop silence",
]
MODES = {"open": 4, "secret": 1, "pinned": 2, "authority": 3}
COMMAND = [sys.executable, "-m", "tests.simulation", "--processes", "1"]
ROOT = Path(__file__).parents[3]


@pytest.fixture(autouse=True)
def fixed_hash_seed(monkeypatch):
    """Save the explorer from importing everything twice, as it does when it has to restart with this variable."""
    monkeypatch.setenv("PYTHONHASHSEED", "0")


def explore(*arguments, status=0):
    done = subprocess.run([*COMMAND, *map(str, arguments)], cwd=ROOT, capture_output=True, text=True)
    assert done.returncode == status, done.stdout[-5000:] + done.stderr
    return done.stdout


@pytest.fixture(scope="module")
def explore_forked(tmp_path_factory):
    """Return a function like `explore` that saves the imports, which take longer than most aimed scenarios."""
    output = tmp_path_factory.mktemp("explorer") / "output"
    command = [sys.executable, "-m", "tests.simulation.explorer.server", output]
    environment = {**os.environ, "PYTHONHASHSEED": "0"}
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}

    def explore(*arguments, status=0):
        print(json.dumps(["--processes", "1", *map(str, arguments)]), file=server.stdin, flush=True)
        assert int(server.stdout.readline()) == status, output.read_text()[-5000:]
        return output.read_text()

    with subprocess.Popen(command, cwd=ROOT, env=environment, text=True, **pipes) as server:
        yield explore


@pytest.mark.parametrize("seeds", further_seeds_repeat(SEEDS, first=1))
def test_seeds_keep_every_promise(seeds):
    output = explore("--seeds", *seeds.split())
    assert re.search("^0 of [1-9]", output, re.MULTILINE)
    assert "accepted (" not in output  # Many of these seeds have found faults that only a wrong clock shows.


@pytest.mark.parametrize(
    ("seed", "kind"), [(8153013, "wrong clock"), (3067, "missed will"), (31101, "stored will")]
)
def test_an_accepted_disagreement_is_reported_without_failing(explore_forked, seed, kind):
    output = explore_forked("--seeds", seed, "--state")
    assert f"    accepted ({kind}): " in output
    assert f"0 of 1 seeds broke a promise\nSeeds with disagreements of the accepted kinds: {seed}" in output


_EXCUSED_BY_CLOCKS = """
import sys
from tests.simulation.__main__ import StateScenario, main

async def play(scenario):
    if not scenario._has_right_clocks:
        scenario._timeline.accept("wrong clock", "excused")
    elif scenario._world.seed == 1:
        scenario._timeline.violation("state", "it still disagrees")
    elif scenario._world.seed == 2:
        scenario._timeline.accept("missed will", "the manual states it")

StateScenario.play = play
sys.exit(main())
"""


def test_a_seed_that_wrong_clocks_excuse_fails_if_it_disagrees_with_right_ones():
    command = [sys.executable, "-c", _EXCUSED_BY_CLOCKS, "--seeds", "1-3", "--state", "--processes", "1"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True)
    assert "    state: with --right-clocks, at 0.0 s, it still disagrees" in done.stdout
    assert "1 of 3 seeds broke a promise: 1\n" in done.stdout
    assert done.returncode == 1


def test_right_clocks_leave_the_other_faults_of_a_seed_the_same(explore_forked):
    wrong, right = (
        re.findall("FAULT (.*)", explore_forked("--seeds", 1231, "--state", *options))
        for options in ([], ["--right-clocks"])
    )
    assert wrong != right
    assert [fault for fault in wrong if not re.search("clock|1970", fault)] == right


@pytest.mark.parametrize("mode", further_seeds_repeat(MODES, first=1))
def test_a_seed_gives_the_same_run_with_the_debug_log_and_with_another_allocator(mode, monkeypatch):
    arguments = "--seeds", MODES[mode], "--nodes", 2
    plain, verbose = explore(*arguments), explore(*arguments, "--debug")
    monkeypatch.setenv("PYTHONMALLOC", "malloc")
    assert explore(*arguments, "--debug") == verbose
    summary = re.search(rf"seed \d+ \(.*, {mode}, .* digest \w+", plain)[0]
    assert summary in verbose
    assert "DEBUG" in verbose
    assert "FAULT" in plain


@pytest.mark.repetition
def test_a_run_does_not_depend_on_addresses_in_memory(monkeypatch):
    usual = explore("--seeds", 1116)  # Several tasks of one node wait for the same event.
    monkeypatch.setenv("PYTHONMALLOC", "malloc")
    monkeypatch.delenv("PYTHONHASHSEED")
    assert explore("--seeds", 1116) == usual


@pytest.mark.parametrize("name", [name for name, bug in OLD_BUGS.items() if bug.aim])
def test_an_injected_bug_is_found(explore_forked, name):
    bug = OLD_BUGS[name]
    seeds = f"{bug.first_seed}-100"
    output = explore_forked("--seeds", seeds, *bug.aim.split(), "--undo", name, "--first", status=1)
    assert f"    {bug.promise}: " in output


def test_the_rare_bugs_can_still_be_injected(explore_forked):
    rare = [name for name, bug in OLD_BUGS.items() if not bug.aim]
    explore_forked("--seeds", 1, "--drills", "shouts", "--undo", *rare)


def test_a_closed_pipe_ends_a_replay_quietly():
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    with subprocess.Popen([*COMMAND, "--seeds", "1", "--packets"], cwd=ROOT, **pipes) as explorer:
        explorer.stdout.readline()
        explorer.stdout.close()
        assert (explorer.stderr.read(), explorer.wait()) == (b"", 128 + signal.SIGPIPE)


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_a_signal_leaves_no_process_and_no_folder(number, tmp_path):
    command = [*COMMAND, "--seeds", "1-100", "--trial", "--nodes", "2", "--all"]
    environment = {**os.environ, "TMPDIR": str(tmp_path)}
    with subprocess.Popen(
        command, cwd=ROOT, env=environment, stdout=subprocess.PIPE, process_group=0
    ) as explorer:
        explorer.stdout.readline()
        explorer.send_signal(number)
        assert explorer.wait() == 128 + number
        with pytest.raises(ProcessLookupError):
            os.killpg(explorer.pid, 0)
        assert b"seeds broke a promise" in explorer.stdout.read()
    assert not list(tmp_path.glob("covey-simulation-*"))


_SIGNAL_IN_FINALIZER = """
import multiprocessing.connection, os, signal, sys
from tests.simulation.__main__ import main

parent = os.getpid()
multiprocessing.connection.Connection.__del__ = lambda _: os.getpid() == parent and signal.raise_signal(signal.SIGINT)
sys.exit(main())
"""


def test_a_signal_that_arrives_in_a_finalizer_is_not_lost():
    options = ["--seeds", "1-4", "--trial", "--nodes", "2", "--processes", "1"]
    command = [sys.executable, "-c", _SIGNAL_IN_FINALIZER, *options]
    assert subprocess.run(command, cwd=ROOT, capture_output=True).returncode == 128 + signal.SIGINT
