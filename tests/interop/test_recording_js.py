"""Recordings of covey, read and rewritten in JavaScript by the library that Foxglove uses."""

import json
import shutil
import subprocess
from pathlib import Path

import pytest

import covey
from covey.recording.chunks import Channels, ChunkBuilder
from covey.recording.mcap_file import McapFile
from tests.conftest import missing
from tests.interop.test_topics_js import MODULES
from tests.recording.doctor import complaints
from tests.recording.messages import message, write
from tests.recording.snapshots import take_snapshots


@pytest.fixture
def node() -> str:
    """Return the path of `node`, if its modules are installed too."""
    program = shutil.which("node")
    if program is None or not (MODULES / "@mcap").exists():
        missing("Node.js with @mcap/core; .ci/run installs them")
    return program


def read_in_javascript(node: str, paths: list[Path]) -> list[dict]:
    """Return what the indexed and the streaming reader find in each file."""
    script = Path(__file__).parent / "peers/js/recording.js"
    output = subprocess.run([node, script, MODULES, *paths], capture_output=True, check=True).stdout
    return [json.loads(line) for line in output.splitlines()]


@pytest.mark.interop
def test_a_recording_can_be_read_while_it_is_written_and_when_it_is_closed(node: str, tmp_path: Path) -> None:
    channels = Channels()
    file, builder = McapFile(tmp_path / "run.mcap", channels), ChunkBuilder(channels)
    for number in range(1, 200):
        builder.add(iter([message(f"a/{number % 2}", {"x": number})]), number)
        file.append(builder.take())
    shutil.copy(tmp_path / "run.mcap", tmp_path / "open.mcap")
    file.close()
    whole = {"topics": {"a/1": 100, "a/0": 99}, "streamed": 199, "complete": True}
    assert read_in_javascript(node, [tmp_path / "open.mcap", tmp_path / "run.mcap"]) == [whole, whole]


@pytest.mark.interop
def test_a_recording_can_be_read_after_every_system_call(node: str, tmp_path: Path) -> None:
    snapshots = take_snapshots(tmp_path / "run.mcap")
    paths = [tmp_path / f"{number}.mcap" for number in range(len(snapshots))]
    for path, snapshot in zip(paths, snapshots, strict=True):
        path.write_bytes(snapshot.data)
    for path, snapshot, found in zip(paths, snapshots, read_in_javascript(node, paths), strict=True):
        assert sum(found["topics"].values()) - snapshot.acknowledged in (0, 1)
        assert found["streamed"] - snapshot.acknowledged in (0, 1)
        assert found["complete"] or complaints(path) == ["data after the footer"]


@pytest.mark.interop
@pytest.mark.parametrize(
    "options",
    [
        {},
        {"chunkSize": 500},
        {"useChunks": False},
        {"useChunkIndex": False, "chunkSize": 500},
        {"repeatChannels": False, "useStatistics": False, "chunkSize": 500},
    ],
)
def test_a_recording_that_was_filtered_in_javascript_is_read(
    node: str, tmp_path: Path, options: dict[str, object]
) -> None:
    values = [{"x": 1}, "text", b"\xff", 2.5, [1, None]]
    messages = [message(f"a/{number % 3}", values[number % 5], number) for number in range(100)]
    path, copy = write(tmp_path / "run.mcap", messages), tmp_path / "copy.mcap"
    script = Path(__file__).parent / "peers/js/rewrite.js"
    subprocess.run([node, script, MODULES, path, copy, json.dumps(options)], check=True)
    assert list(covey.open_recording(copy)) == [message for message in messages if message.topic != "a/1"]
