"""An unexpected error closes the connection, so that the byte stream cannot lose its framing."""

import asyncio
from typing import Any

import pytest

from covey.messaging import Pull, Push
from covey.messaging.events import Dropped
from covey.messaging.pipe import Pipe
from covey.security.curve.keys import CurveKeys
from covey.security.curve.security import CurveClient, CurveServer
from covey.transports.stream import StreamLink
from covey.transports.zmtp.connection import Connection
from covey.transports.zmtp.frames import FrameDecoder
from covey.util.unexpected import count
from tests.messaging.helpers import connected, delay_until_next_iteration, soon

pytestmark = pytest.mark.unexpected_errors

KEYS = CurveKeys.generate()


def fail_once(monkeypatch: pytest.MonkeyPatch, owner: Any, name: str) -> None:
    """Let the next call of a method run out of memory, after it has done its work."""
    works, calls = getattr(owner, name), iter([True])

    def method(*args: Any, **kwargs: Any) -> Any:
        result = works(*args, **kwargs)
        if next(calls, False):
            raise MemoryError
        return result

    monkeypatch.setattr(owner, name, method)


@pytest.mark.integration
@pytest.mark.parametrize("is_sealed", [False, True])
@pytest.mark.parametrize(
    ("owner", "name"),
    [(FrameDecoder, "_begin_body"), (FrameDecoder, "_continue_body"), (Pipe, "link_messages")],
)
async def test_a_read_error_never_mixes_the_bytes_of_two_messages(
    monkeypatch: pytest.MonkeyPatch, owner: Any, name: str, is_sealed: bool
) -> None:
    server = CurveServer(KEYS) if is_sealed else None
    client = CurveClient(CurveKeys.generate(), KEYS.public) if is_sealed else None
    async with connected(Pull(security=server), Push(security=client)) as (pull, push):
        before = count()
        fail_once(monkeypatch, owner, name)
        await push.send(b"large" * 1_000_000)
        while count() == before:
            await soon(push.send(b"small"))
        await soon(push.send(b"last"))
        got = set()
        while b"last" not in got:
            got.add(await soon(pull.recv()))
        assert got <= {b"large" * 1_000_000, b"small", b"last"}
        assert count() == before + 1


@pytest.mark.parametrize(("owner", "name"), [(Connection, "encode"), (StreamLink, "_write")])
async def test_messages_lost_to_a_send_error_are_counted_and_the_next_one_arrives(
    monkeypatch: pytest.MonkeyPatch, owner: Any, name: str
) -> None:
    async with connected(Pull(), Push()) as (pull, push):
        events = push.events()
        fail_once(monkeypatch, owner, name)
        delay_until_next_iteration(push)
        push.send_nowait(b"lost")
        push.send_nowait(b"lost, too")
        async with asyncio.timeout(60):
            while not isinstance(event := await anext(events), Dropped):
                pass
            assert event.count == push.statistics().dropped == 2
            await push.send(b"next")
            while await pull.recv() != b"next":
                pass
