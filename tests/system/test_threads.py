"""Calls in threads."""

import asyncio
import sys
import threading
from contextvars import ContextVar

import pytest

from covey.system import threads
from covey.system.threads import SerialThread, in_thread

both_kinds = pytest.mark.parametrize("is_application", [False, True])


@both_kinds
async def test_a_thread_returns_its_result_or_raises_its_error(is_application):
    assert await in_thread(lambda: int("7"), is_application=is_application) == 7
    with pytest.raises(ValueError, match="seven"):
        await in_thread(lambda: int("seven"), is_application=is_application)


@both_kinds
def test_a_result_for_a_closed_loop_is_dropped(monkeypatch, is_application):
    monkeypatch.setattr(threads, "_start", lambda work, *_, **__: work())
    loop = asyncio.new_event_loop()
    assert not in_thread(loop.close, is_application=is_application, loop=loop).done()


async def test_the_application_sees_its_context_and_its_exit_ends_only_the_call():
    variable = ContextVar("variable")
    variable.set("set")
    assert await in_thread(variable.get, is_application=True) == "set"
    with pytest.raises(RuntimeError, match="SystemExit"):
        await in_thread(sys.exit, is_application=True)


@pytest.mark.parametrize(("skips_cancelled", "expected"), [(False, [0, 1, 2]), (True, [0, 2])])
async def test_a_serial_thread_runs_its_calls_in_order_before_it_ends(skips_cancelled, expected):
    thread = SerialThread("a thread of the test", skips_cancelled=skips_cancelled)
    may_begin = threading.Event()
    called = []
    thread.run(may_begin.wait)
    futures = [thread.run(lambda number=number: called.append(number)) for number in range(3)]
    futures[1].cancel()
    thread.close()
    may_begin.set()
    await futures[2]
    assert called == expected
