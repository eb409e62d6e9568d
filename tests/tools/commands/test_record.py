"""Recording and playing, with real nodes."""

import json
import os
import shutil
import signal
from collections.abc import Callable
from pathlib import Path

import pytest

import covey
from covey import blocking
from tests.recording.messages import message, write
from tests.tools.cli import TIMEOUT, run_covey
from tests.tools.commands.test_on_loopback import Running, options, start

pytestmark = pytest.mark.integration

__all__ = ["options", "start"]  # fixtures
Start = Callable[..., Running]


def wait_recorded(running: Running, messages: int) -> None:
    """Wait until the file has the given number of messages."""
    while json.loads(running.line())["messages"] < messages:
        pass


def test_a_recording_is_played_back_unchanged(start: Start, options: list[str], tmp_path: Path) -> None:
    path = tmp_path / "run.mcap"
    start("pub", "robot/7/pose", '{"x": 1}', "--keep")
    while run_covey("get", "robot/**", "--wait", "5", *options).returncode:
        pass
    recorder = start("record", "robot/**", "temp/", "robot/7/*", "-o", str(path), "--json")
    wait_recorded(recorder, 1)
    sent = run_covey("pub", "temp/<b>", "-", "--wait", str(TIMEOUT), *options, text="1\ntwo\n[3]\n")
    assert sent.returncode == 0
    wait_recorded(recorder, 4)
    recorder.signal(signal.SIGINT)
    assert recorder.process.returncode == 0
    recorded = list(covey.open_recording(path))
    assert [(message.topic, message.data, message.kept) for message in recorded] == [
        ("robot/7/pose", b'{"x": 1}', True),
        ("temp/<b>", b"1", False),
        ("temp/<b>", b"two", False),
        ("temp/<b>", b"[3]", False),
    ]

    playback = [*options, "--mesh", f"playback-{os.getpid()}"]
    listener = Running("sub", "--count", "4", "--json", *playback)
    try:
        played = run_covey(
            "play", str(path), "--rate", "100", "--rename", "temp/=t/", "--wait", str(TIMEOUT), *playback
        )
        assert (played.returncode, played.stdout) == (0, "4 messages published\n"), played.stderr
        heard = [json.loads(listener.line()) for _ in range(4)]
    finally:
        listener.end()
    assert [(row["topic"], row["data"]) for row in heard] == [
        (message.topic.replace("temp/", "t/"), message.data.decode()) for message in recorded
    ]


def test_a_killed_recorder_leaves_a_complete_file(start: Start, options: list[str], tmp_path: Path) -> None:
    path = tmp_path / "run.mcap"
    recorder = start("record", "a", "-o", str(path), "--json")
    recorder.line()
    run_covey("pub", "a", "-", "--wait", str(TIMEOUT), *options, text="1\n" * 500)
    wait_recorded(recorder, 500)
    recorder.signal(signal.SIGKILL)
    assert len(list(covey.open_recording(path))) == 500


def test_messages_published_before_stopping_are_recorded(
    start: Start, options: list[str], tmp_path: Path
) -> None:
    path = tmp_path / "run.mcap"
    recorder = start("record", "a", "-o", str(path), "--json")
    secret = blocking.Secret.load(options[-1])
    with blocking.Node(mesh=options[3], secret=secret, interface=options[1]) as node:
        node.wait_subscribed("a", timeout=TIMEOUT)
        recorder.process.send_signal(signal.SIGSTOP)
        for number in range(5000):
            node.publish("a", {"number": number, "text": "x" * (number % 100)})
        recorder.process.send_signal(signal.SIGINT)
        recorder.signal(signal.SIGCONT)
    assert [message.value["number"] for message in covey.open_recording(path)] == [*range(5000)]


def test_the_last_messages_are_written_on_demand(start: Start, options: list[str], tmp_path: Path) -> None:
    path = tmp_path / "run.mcap"
    recorder = start("record", "data", "-o", str(path), "--last", "60s", "--trigger", "alarm")
    for topic in ("data", "alarm"):
        assert run_covey("pub", topic, "1", "--wait", str(TIMEOUT), *options).returncode == 0
    assert recorder.line().startswith("1 message,")
    recorder.process.send_signal(signal.SIGUSR1)
    assert "run-2.mcap" in recorder.line()
    assert [message.topic for message in covey.open_recording(path, tmp_path / "run-2.mcap")] == [
        "data",
        "data",
    ]


def test_a_busy_publishers_kept_value_is_in_the_next_file(
    start: Start, options: list[str], tmp_path: Path
) -> None:
    recorder = start("record", "data/", "-o", str(tmp_path / "run.mcap"), "--split-size", "10k", "--json")
    wait_recorded(recorder, 0)
    publisher = start("pub", "data/target", "1", "--keep")
    wait_recorded(recorder, 1)
    publisher.process.send_signal(signal.SIGSTOP)
    try:
        assert run_covey("pub", "data/large", "x" * 20_000, "--wait", "5", *options).returncode == 0
        wait_recorded(recorder, 2)
    finally:
        publisher.process.send_signal(signal.SIGCONT)
    assert recorder.signal(signal.SIGTERM) == 0
    topics = [message.topic for message in covey.open_recording(tmp_path / "run-2.mcap")]
    assert topics == ["data/target", "data/large"]


def test_a_trigger_just_before_the_end_is_written(start: Start, options: list[str], tmp_path: Path) -> None:
    path = tmp_path / "run.mcap"
    recorder = start("record", "data", "-o", str(path), "--last", "60s")
    assert run_covey("pub", "data", "1", "--wait", str(TIMEOUT), *options).returncode == 0
    recorder.process.send_signal(signal.SIGUSR1)
    assert recorder.signal(signal.SIGTERM) == 0
    assert [message.topic for message in covey.open_recording(path)] == ["data"]


def test_a_recorder_that_cannot_write_ends(start: Start, options: list[str], tmp_path: Path) -> None:
    folder = tmp_path / "disk"
    folder.mkdir()
    recorder = start("record", "a", "-o", str(folder / "run.mcap"), "--json")
    recorder.line()
    shutil.rmtree(folder)
    run_covey("pub", "a", "1", "--wait", str(TIMEOUT), *options)
    assert recorder.process.wait(TIMEOUT) == 1


@pytest.mark.parametrize("splitting", [(), ("--split-time", "1h")])
def test_a_restart_continues_with_the_next_free_name(start, tmp_path, splitting):
    path = tmp_path / "run.mcap"
    path.write_text("precious")
    for name in ("run-2.mcap", "run-3.mcap"):
        recorder = start("record", "a", "-o", str(path), "--json", *splitting)
        assert json.loads(recorder.line())["files"] == [str(tmp_path / name)]
        assert recorder.signal(signal.SIGTERM) == 0
    assert path.read_text() == "precious"


def test_a_damaged_recording_is_played_up_to_the_damage(options: list[str], tmp_path: Path) -> None:
    path = write(tmp_path / "run.mcap", [message("a", {"x": number}) for number in range(100)])
    path.write_bytes(path.read_bytes()[:3000])
    playback = [*options, "--mesh", f"playback-{os.getpid()}"]
    listener = Running("sub", "--json", *playback)
    try:
        played = run_covey("play", str(tmp_path), "--rate", "1000", "--wait", str(TIMEOUT), *playback)
        heard = json.loads(listener.line())
    finally:
        listener.end()
    assert played.returncode == 1
    assert heard["topic"] == "a"
    count, _, rest = played.stdout.partition(" ")
    assert (10 < int(count) < 100, rest) == (True, "messages published\n")
    assert played.stderr.count("run.mcap is damaged (the record at byte 30 is truncated)") == 1
    assert "Traceback" not in played.stderr


def test_playing_without_a_listener_says_how_to_listen(loopback: str, tmp_path: Path) -> None:
    path = write(tmp_path / "run.mcap", [message("a", 1)])
    played = run_covey("play", str(path), "--interface", loopback, "--wait", "0.1")
    assert played.returncode == 1
    assert "start `covey sub --mesh playback`" in played.stderr


@pytest.mark.parametrize("words", [["sensor."], ["a", "--last", "5s", "--trigger", "sensor."]])
def test_an_invalid_pattern_is_a_usage_error(options: list[str], tmp_path: Path, words: list[str]) -> None:
    path = tmp_path / "run.mcap"
    recorded = run_covey("record", *words, "-o", str(path), *options)
    assert recorded.returncode == 2
    assert "'sensor.*/**'" in recorded.stderr
    assert not path.exists()
