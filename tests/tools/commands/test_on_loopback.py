"""The commands used together, as processes on a private loopback."""

import json
import os
import signal
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

import covey.blocking
from tests.lan.forking import python_popen
from tests.tools.cli import TIMEOUT, covey_command, covey_environment, run_covey
from tests.waiting import blocking_until

pytestmark = pytest.mark.integration

Start = Callable[..., "Running"]
WAITING = ["--wait", "30"]
"""For commands that exit as soon as they find what they are looking for."""


class Running:
    """A running command whose output is read line by line."""

    def __init__(self, *arguments: str) -> None:
        self.process = python_popen(covey_command(*arguments), covey_environment())

    def line(self) -> str:
        """Return the next line."""
        assert self.process.stdout is not None
        return self.process.stdout.readline()

    def event(self, kind: str) -> dict[str, Any]:
        """Return the next event of a kind."""
        while line := self.line():
            event: dict[str, Any] = json.loads(line)
            if event["event"] == kind:
                return event
        raise AssertionError(f"the agent exited without a {kind!r} event")

    def signal(self, number: signal.Signals) -> int:
        """Send a signal, wait for the command to exit, and return its status."""
        self.process.send_signal(number)
        return self.process.wait(TIMEOUT)

    def end(self) -> None:
        """Kill the command if it is still running."""
        self.process.kill()
        self.process.wait()
        self.process.stdout.close()


@pytest.fixture
def options(loopback: str, tmp_path: Path) -> list[str]:
    """Return the options of a secret mesh that only this test uses."""
    path = str(tmp_path / "lab.secret")
    covey.Secret.generate().save(path)
    return ["--interface", loopback, "--mesh", f"test-{os.getpid()}", "--secret-file", path]


@pytest.fixture
def start(options: list[str]) -> Iterator[Start]:
    """Start commands in that mesh, and stop them after the test."""
    with ExitStack() as stack:

        def start_one(*arguments: str) -> Running:
            running = Running(*arguments, *options)
            stack.callback(running.end)
            return running

        yield start_one


def list_peers(options: list[str], count: int = 1) -> list[dict[str, Any]]:
    """List the other nodes, retrying until there are enough."""
    found: list[dict[str, Any]] = []
    while len(found) < count:
        result = run_covey("peers", "--wait", "0.7", "--json", *options)
        found = [json.loads(line) for line in result.stdout.splitlines()]
    return found


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_agents_report_each_other_and_say_goodbye(start: Start, number: signal.Signals) -> None:
    watcher = start("agent", "--json", "--name", "watcher")
    own = watcher.event("started")
    leaver = start("agent", "--json", "--name", "leaver")
    entered, seen = watcher.event("entered"), leaver.event("entered")
    assert (entered["name"], seen["name"]) == ("leaver", "watcher")
    assert seen["uuid"] == own["uuid"]
    assert entered["endpoint"].startswith("tcp://127.0.0.1:")
    assert leaver.signal(number) == 0
    exited = watcher.event("exited")
    assert (exited["uuid"], exited["reason"]) == (entered["uuid"], "goodbye")


def test_groups_are_joined(start: Start) -> None:
    watcher = start("agent", "--json")
    watcher.event("started")
    start("agent", "--group", "sensors")
    assert watcher.event("joined")["group"] == "sensors"


def test_a_published_message_reaches_every_subscriber(start: Start, options: list[str]) -> None:
    while True:
        plain, structured = start("sub", "temp/", "--count", "3"), start("sub", "--count", "3", "--json")
        list_peers(options, 2)
        single = run_covey("pub", "temp/kitchen", "21.5", *WAITING, *options)
        several = run_covey("pub", "temp/cellar", "-", *WAITING, "--json", *options, text="7\n8\n")
        receipt = json.loads(several.stdout)
        if "by 2 nodes" in single.stdout and receipt["received_by"] == 2:
            break
        plain.end(), structured.end()  # a publisher met one of them too late
    assert single.returncode == 0
    assert receipt == {
        "topic": "temp/cellar",
        "messages": 2,
        "received_by": 2,
        "deliveries": 4,
        "dropped": 0,
        "lost_receivers": 0,
        "unreached": 0,
    }
    assert [plain.line() for _ in range(3)] == ["temp/kitchen 21.5\n", "temp/cellar 7\n", "temp/cellar 8\n"]
    assert [json.loads(structured.line())["data"] for _ in range(3)] == ["21.5", "7", "8"]
    assert (plain.process.wait(TIMEOUT), structured.process.wait(TIMEOUT)) == (0, 0)


def test_a_publisher_waits_for_a_subscriber_that_answers_later_than_other_nodes(start: Start) -> None:
    agent = start("agent", "--json")
    publisher = start("pub", "temp", "1", *WAITING)
    agent.event("entered")
    subscriber = start("sub", "--count", "1")
    assert publisher.line() == "1 message on temp, received by 1 node\n"
    assert subscriber.line() == "temp 1\n"


def test_a_publisher_without_listeners_says_so(options: list[str]) -> None:
    result = run_covey("pub", "temp", "1", "--wait", "0.1", *options)
    assert result.returncode == 1
    assert result.stdout == "1 message on temp, received by 0 nodes\n"


def test_peers_are_listed(start: Start, options: list[str]) -> None:
    start("agent", "--json", "--name", "resident").event("started")
    assert [peer["name"] for peer in list_peers(options)] == ["resident"]


@pytest.mark.parametrize("command", ["serve", "agent"])
def test_a_served_program_reads_json_and_finishes_after_sigterm(options, tmp_path, command) -> None:
    started, may_end, file = tmp_path / "started", tmp_path / "end", tmp_path / "agent.toml"
    program = ["sh", "-c", f"touch {started}; while [ ! -e {may_end} ]; do sleep 0.05; done; cat"]
    file.write_text(f"[serve]\nwork = {json.dumps(program)}\n")
    words = ["work", "--", *program] if command == "serve" else ["--config", str(file)]
    with ExitStack() as stack:
        serving = Running(command, "--drain", "60", *options, *words)
        stack.callback(serving.end)
        node = stack.enter_context(
            covey.blocking.Node(interface=options[1], mesh=options[3], secret=covey.Secret.load(options[5]))
        )
        node.wait_for_service("work", timeout=TIMEOUT)
        calling = stack.enter_context(ThreadPoolExecutor()).submit(node.call, "work", 49, timeout=TIMEOUT)
        blocking_until(started.exists)
        serving.process.terminate()
        blocking_until(lambda: "work" not in node.services())
        may_end.touch()
        assert (calling.result(), serving.process.wait(TIMEOUT)) == (b"49", 0)


def test_a_program_answers_calls(options: list[str]) -> None:
    with ExitStack() as stack:
        serving = Running("serve", "upper", "--name", "shop", "--json", *options, "--", "tr", "a-z", "A-Z")
        stack.callback(serving.end)
        assert serving.event("serving")["service"] == "upper"
        result = run_covey("call", "upper", "-", *WAITING, *options, text="one\ntwo\n")
        assert (result.returncode, result.stdout) == (0, "ONE\nTWO\n"), result.stderr
        called = serving.event("call")
        assert (called["data"], called["answer"], called["service"]) == ("one", "ONE", "upper")
        result = run_covey("call", "upper", "x", "--peer", "shop", "--json", *WAITING, *options)
        assert json.loads(result.stdout) == {"service": "upper", "data": "X"}
        assert [peer["services"] for peer in list_peers(options)] == [["upper"]]
        assert serving.signal(signal.SIGTERM) == 0


def test_a_failing_program_is_reported_to_its_caller(options: list[str]) -> None:
    with ExitStack() as stack:
        serving = Running("serve", "fails", *options, "--", "sh", "-c", "exit 3")
        stack.callback(serving.end)
        assert " serves fails in mesh " in serving.line()
        result = run_covey("call", "fails", "x", *WAITING, *options)
        assert (result.returncode, result.stdout) == (1, "")
        assert result.stderr.startswith("covey: service 'fails' of ")
        assert result.stderr.endswith(": its program ended with status 3\n")
        assert serving.line().endswith(" x -> failed: its program ended with status 3\n")


def test_a_missing_service_is_reported(options: list[str]) -> None:
    result = run_covey("call", "none", "--wait", "0.1", "--json", *options)
    assert result.returncode == 1
    printed = json.loads(result.stdout)
    assert (printed["service"], printed["error"]) == ("none", "NoService")
    assert result.stderr.startswith("covey: no other node found: ")
    assert result.stderr.count("\n") == 1


def test_non_members_are_not_seen(start: Start, loopback: str) -> None:
    start("agent", "--json").event("started")
    result = run_covey("peers", "--wait", "0.5", "--interface", loopback)
    assert result.stdout == ""


@pytest.mark.usefixtures("loopback")
def test_the_demo_loses_nothing() -> None:
    result = run_covey("demo", "--nodes", "3", "--seconds", "0.5", "--json")
    assert result.returncode == 0, result.stderr
    summary = json.loads(result.stdout)
    assert summary["success"] is True
    assert summary["sent"] > 0
    assert summary["received"] == summary["expected"] == 2 * summary["sent"]
    assert summary["lost"] == 0


def test_the_demo_keeps_a_given_secret_and_a_given_mesh(options: list[str]) -> None:
    result = run_covey(
        "demo", "--nodes", "2", "--seconds", "0.2", "--rate", "1000", "--name", "x", "--json", *options
    )
    assert result.returncode == 0, result.stderr
    assert Path(options[-1]).exists()


@pytest.mark.usefixtures("loopback")
def test_the_demo_prints_its_phases_and_result() -> None:
    result = run_covey("demo", "--nodes", "2", "--seconds", "0.3")
    assert result.returncode == 0, result.stderr
    assert "publishing: 2 of 2 links" in result.stdout
    assert "0 lost" in result.stdout.splitlines()[-1]


def test_values_are_kept_stored_and_read(start: Start, options: list[str], tmp_path: Path) -> None:
    keeper = start("keep", "robot/**", "--store", str(tmp_path / "robots.db"), "--json")
    assert json.loads(keeper.line()) == {"stored": 0, "topics": 0, "missed": 0}
    publisher = start("pub", "robot/7/pose", '{"x": 1}', "--keep")
    while json.loads(keeper.line())["stored"] < 1:
        pass
    value = {"stored": True}
    while value["stored"]:  # the keeper was found before the publisher
        found = run_covey("get", "robot/*/pose", "--json", *WAITING, *options)
        assert found.returncode == 0
        value = json.loads(found.stdout)
    assert (value["value"], value["kept"]) == ({"x": 1}, True)
    assert publisher.signal(signal.SIGINT) == 0
    found = run_covey("get", "robot/*/pose", *WAITING, *options)
    assert (found.returncode, found.stdout) == (0, 'robot/7/pose {"x": 1}\n')
    assert run_covey("get", "other", *options, "--wait", "0.5").returncode == 1


def test_a_message_that_matches_two_patterns_is_printed_once(start: Start, options: list[str]) -> None:
    _, interface, _, mesh, _, secret_file = options
    topics = ["a/1", "a/2", "b/1"]
    with covey.blocking.Node(mesh=mesh, secret=covey.Secret.load(secret_file), interface=interface) as node:
        for topic in topics:
            node.publish(topic, "kept", keep=True)
        subscriber = start("sub", "a/", "*/1", "--count", "303")
        assert sorted(subscriber.line() for _ in topics) == [f"{topic} kept\n" for topic in topics]
        for number in range(100):
            for topic in (*topics, "b/2"):
                node.publish(topic, number)
        printed = [subscriber.line().split() for _ in range(300)]
    for topic in topics:
        assert [int(value) for name, value in printed if name == topic] == [*range(100)]
    assert (subscriber.line(), subscriber.process.wait(TIMEOUT)) == ("", 0)
