"""What `Node.get` returns."""

import asyncio
import gc
import shutil
import time
import weakref
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any
from uuid import UUID

import pytest

from covey.errors import IncompleteResult, ResourceError
from covey.mesh.topics.storage.store import MessageStore, StoredMessage
from covey.mesh.topics.subscribing.snapshot import Collection

pytestmark = pytest.mark.integration

Factory = Callable[..., Awaitable[Any]]


def fill(path: Path, times: range) -> None:
    """Store a message for each of these times, of two publishers on 9 topics."""
    store = MessageStore(path, 1 << 30, None)
    store.add([StoredMessage(f"t/{at % 9}", UUID(int=at % 2), "a", at, at, 0, b"x") for at in times])
    store.close()


@pytest.mark.parametrize("secret", [None], ids=["open"])
async def test_stored_messages_arrive_in_order_and_once(enter: Factory, tmp_path: Path) -> None:
    now = time.time_ns()
    times = range(now - 110_000, now)
    await asyncio.to_thread(fill, tmp_path / "1.db", times)
    shutil.copy(tmp_path / "1.db", tmp_path / "2.db")
    first, second, reader = await enter("first"), await enter("second"), await enter("reader")
    async with first.keeper("", tmp_path / "1.db"), second.keeper("", tmp_path / "2.db"):
        found = await reader.get("t/", since=1, timeout=60)
        assert [message.published for message in found] == [*times]
        assert {(message.topic, message.sender.uuid.int) for message in found} == {
            (f"t/{n}", m) for n in range(9) for m in range(2)
        }
        assert len(await second.get("t/*", since=now / 1e9 - 1, timeout=60)) == 110_000


async def test_a_timeout_holds_while_a_keeper_sends(
    enter: Factory, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    await asyncio.to_thread(fill, tmp_path / "a.db", range(1, 9))
    keeping, reader = await enter("keeping"), await enter("reader")
    history = MessageStore.history

    def endless(store: MessageStore, since: int, *_others: object) -> list[StoredMessage]:
        return history(store, 1, None)

    monkeypatch.setattr(MessageStore, "history", endless)
    monkeypatch.setattr("covey.mesh.topics.storage.keeper.is_full", lambda _page: True)
    async with keeping.keeper("", tmp_path / "a.db"):
        for timeout in (0.5, 2, 8, 30):  # On a busy machine, a short one ends before the keeper has begun.
            with pytest.raises(IncompleteResult) as raised:
                await reader.get("t/", since=1, timeout=timeout)
            if found := raised.value.partial:
                break
        assert [message.published for message in found] == [*range(1, 9)]


async def test_a_keeper_that_cannot_read_its_file_says_so(
    enter: Factory, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_arguments: object) -> None:
        raise ResourceError("a.db", "disk I/O error")

    keeping, reader = await enter("keeping"), await enter("reader")
    async with keeping.keeper("", tmp_path / "a.db"), asyncio.timeout(60):
        monkeypatch.setattr(MessageStore, "history", fail)
        with pytest.raises(IncompleteResult, match="a keeper could not read all"):
            await reader.get("t/", since=1, timeout=None)


@pytest.mark.parametrize("read", ["get", "current"])
async def test_a_read_frees_its_messages_without_a_garbage_collection(
    enter: Factory, monkeypatch: pytest.MonkeyPatch, read: str
) -> None:
    writer = await enter("writer")
    reader = await enter("reader")
    await writer.publish("t", 1, keep=True)
    await reader.wait_for_peers(1, timeout=60)
    collections: list[weakref.ref[Collection]] = []
    close = Collection.aclose

    async def note_and_close(collection: Collection) -> None:
        collections.append(weakref.ref(collection))
        await close(collection)

    monkeypatch.setattr(Collection, "aclose", note_and_close)
    gc.disable()
    try:
        assert await getattr(reader, read)("t", timeout=60)
        assert [collection() for collection in collections] == [None]
    finally:
        gc.enable()
