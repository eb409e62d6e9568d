"""The file in which an account remembers its retained topics."""

import asyncio
import random
from pathlib import Path
from unittest.mock import Mock

import pytest

from covey.mesh.topics.state import retained_topics
from covey.mesh.topics.state.retained_topics import KEEPER, RetainedTopics
from tests.waiting import until


async def written(topics):
    await until(lambda: not (topics._pending or topics._writing.locked()))


async def recall(topic, mesh=b"home"):
    """Return what a new program expects."""
    topics = RetainedTopics(mesh)
    await topics.load()
    expected = topics.recall(topic, 3600)
    await written(topics)
    return expected


async def note(*names):
    topics = RetainedTopics(b"home")
    for name in names:
        topics.note(name, KEEPER)
    await written(topics)
    return Path(topics.path)


@pytest.fixture
def uptime(monkeypatch):
    clock = [500]
    monkeypatch.setattr(retained_topics, "boot_time", lambda: clock[0])
    return clock


async def test_a_holder_is_expected_for_an_hour_of_uptime_from_the_first_miss(uptime):
    await note("a")
    assert (await recall("b"), await recall("a", b"other")) == (None, None)
    for now, remaining in [(9000, 3600), (9100, 3500), (10, 3600), (3609, 1), (3610, 4), (10, None)]:
        uptime[0] = now
        assert await recall("a") == (remaining and (KEEPER, remaining))


async def test_a_file_of_the_first_version_is_read(uptime):
    path = await note("a")
    key = "0a2661ecd0a70396"
    await asyncio.to_thread(path.write_text, f"{key} keeper\n{key} -\n{key} broker 400\r\n")
    assert await recall("a") == ("broker", 3500)


async def test_only_changes_are_written():
    path = await note("a", "a")
    await note("a")
    assert len((await asyncio.to_thread(path.read_text)).splitlines()) == 1


@pytest.mark.parametrize("size", [1, 5000, 2_000_000])
async def test_a_damaged_file_is_used_again(uptime, size):
    path = await note("a")
    await asyncio.to_thread(path.write_bytes, random.Random(size).randbytes(size))
    assert await recall("a") is None
    await note("a")
    assert await recall("a") == (KEEPER, 3600)


async def test_a_large_file_keeps_its_newest_topics(uptime, monkeypatch):
    monkeypatch.setattr(retained_topics, "_MAX_BYTES", 100)
    monkeypatch.setattr(retained_topics, "_MAX_ENTRIES", 2)
    for name in "abcdef":
        await note(name)
    assert [bool(await recall(name)) for name in "afe"] == [False, True, True]


async def test_an_unusable_folder_is_ignored(tmp_path, monkeypatch):
    await asyncio.to_thread((tmp_path / "file").touch)
    monkeypatch.setenv("COVEY_STATE_DIR", str(tmp_path / "file/below"))
    await note("a")
    assert await recall("a") is None


async def test_a_program_parses_only_new_lines_until_the_file_is_replaced(uptime, monkeypatch):
    path = await note(*map(str, range(100)))
    topics = RetainedTopics(b"home")
    await topics.load()
    line = Mock(wraps=retained_topics._LINE)
    monkeypatch.setattr(retained_topics, "_LINE", line)
    for name in "abc":
        topics.note(name, KEEPER)
        await written(topics)
    assert sum(call.args[0].count("\n") for call in line.findall.call_args_list) == 2
    await asyncio.to_thread(path.unlink)
    await note(*map(str, range(100, 300)))
    await topics.load()
    assert (topics.recall("0", 3600), topics.recall("100", 3600)) == (None, (KEEPER, 3600))
    await written(topics)
