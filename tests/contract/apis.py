"""The two APIs behind one interface, that of asyncio."""

import asyncio
import inspect

import covey
import covey.blocking
from covey.blocking.api import Blocking
from covey.system.threads import in_thread

TIMEOUT = 60


class Asyncio:
    name = "asyncio"
    node = covey.Node

    @staticmethod
    def spawn(coroutine):
        """Run a coroutine beside the test, and return its future."""
        return asyncio.ensure_future(coroutine)

    @staticmethod
    async def next(items, timeout):
        async with asyncio.timeout(timeout):
            return await anext(items)


class Threads:
    name = "blocking"

    @staticmethod
    def node(*arguments, **options):
        return Awaitable(covey.blocking.Node(*arguments, **options))

    @staticmethod
    def spawn(coroutine):
        return in_thread(lambda: asyncio.run(coroutine), "a thread of the test", is_application=True)

    @staticmethod
    async def next(items, timeout):
        return items.wrapped.next(timeout=timeout)


APIS = [Asyncio, Threads]


class Awaitable:
    """An object of `covey.blocking` whose calls are awaited. They still block the calling thread, as in a program."""

    def __init__(self, wrapped):
        self.wrapped = wrapped

    def __getattr__(self, name):
        member = getattr(self.wrapped, name)
        if not inspect.ismethod(member):
            return member

        def call(*arguments, **options):
            result = member(*arguments, **options)
            return Awaitable(result) if isinstance(result, Blocking) else result

        async def wait(*arguments, timeout=TIMEOUT, **options):
            return call(*arguments, timeout=timeout, **options)

        is_async = inspect.iscoroutinefunction(getattr(self.wrapped._inner, name))
        vars(self)[name] = method = wait if is_async else call
        return method

    async def __aenter__(self):
        self.wrapped.__enter__()
        return self

    async def __aexit__(self, *reason):
        return self.wrapped.__exit__(*reason)

    def __aiter__(self):
        return self

    async def __anext__(self):
        try:
            return self.wrapped.next(timeout=TIMEOUT)
        except StopIteration:
            raise StopAsyncIteration from None
