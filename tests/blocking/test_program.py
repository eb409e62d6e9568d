"""Functions of a blocking program that covey calls in threads."""

import asyncio
import threading
from functools import partial

from covey.blocking.program import in_threads
from tests.waiting import until


async def test_an_error_is_logged_if_nobody_waits_for_it_any_more(caplog):
    has_begun, may_fail = threading.Event(), threading.Event()

    def authenticate(_request, password):
        has_begun.set()
        may_fail.wait()
        raise ConnectionError("the user database is down")

    call = asyncio.create_task(in_threads(partial(authenticate, password="hunter2"), "a check", 1)(None))
    await until(has_begun.is_set)
    call.cancel()
    await asyncio.wait([call])
    may_fail.set()
    await until(lambda: "the user database is down" in caplog.text)
    assert "hunter2" not in caplog.text
