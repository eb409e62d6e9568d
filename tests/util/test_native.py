"""Calls in Python's original threads."""

import asyncio

import pytest

from covey.util import native


async def test_a_thread_returns_its_result_or_raises_its_error():
    loop = asyncio.get_running_loop()
    assert await native.in_thread(loop, int, "7") == 7
    with pytest.raises(ValueError, match="seven"):
        await native.in_thread(loop, int, "seven")


def test_a_result_for_a_closed_loop_is_dropped(monkeypatch):
    monkeypatch.setattr(native, "start_thread", lambda work, _: work())
    loop = asyncio.new_event_loop()
    assert not native.in_thread(loop, loop.close).done()
