"""Fixtures for the tests of the benchmarks."""

import asyncio
import sys
from asyncio.subprocess import PIPE
from contextlib import AsyncExitStack

import pytest

from covey.tools import children
from tests.lan.forking import python_process
from tests.lan.host import environment


@pytest.fixture
async def forked_workers(monkeypatch):
    """Start the workers with covey already imported."""
    async with AsyncExitStack() as stack:

        async def start(module):
            command = [sys.executable, "-P", "-m", module]
            worker = python_process(command, environment(), stdin=PIPE, stdout=PIPE, stderr=PIPE)
            # Forking reads files, which would count as blocking in covey if covey's task did it.
            return await asyncio.create_task(stack.enter_async_context(worker))

        monkeypatch.setattr(children, "start", start)
        yield
