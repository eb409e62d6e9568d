"""covey for programs without asyncio: the same names, arguments and errors, without `await`.

::

    import covey.blocking as covey

    with covey.Node("scope", secret=covey.Secret.load("lab.secret")) as node:
        node.publish("scope/voltage", 1.25)
        for reading in node.subscribe("temp/"):
            print(reading.value)

Every call that can wait takes a `timeout` in seconds, and Ctrl-C interrupts it. Any thread may use any object.

Special cases:

- `send_many` sends a generator's messages one by one. Pass a list where speed matters.
- `next` on a closed subscription raises `StopIteration`, in place of `StopAsyncIteration`.
- `covey.Asking` functions run in other threads, as handlers do.
- A stream from an `async def` generator is limited to a few thousand items a second. Use a plain generator.
- If an `async def` handler calls another such handler of its own process, the call raises `StateError` or
  `CallTimeout`. Make it with `asyncio.to_thread`.
- A `__del__` method may run inside any of covey's calls, so it must not wait for a lock or for the node.
- covey uses SIGURG, which ends `signal.pause()`, so call that function in a loop.
- Under gevent, `node.offer` cannot use a command as its health check, and an exception from a `signal.signal` handler
  can fail a call.

`api.py` derives these names from the asynchronous ones. `program.py` has the event loop that they share. The calling
threads run it (`loop.py`), or a background thread while they are busy (`helper.py`). `iterators.py` reads subscriptions
and other iterators. `logs.py` keeps log handlers out of the loop, and `coroutines.py` the application's coroutines.
`socket.py` and `poll.py` also serve the pyzmq backend.
"""

from typing import Any

import covey

__all__: list[str] = dir(covey)


def __getattr__(name: str) -> Any:
    is_private = name.startswith("_") and name != "__version__"
    # `from . import logs` asks here first, and must not get `covey.util.logs`.
    if is_private or name == "logs":
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    value = getattr(covey, name)
    if name in __all__:
        from .api import blocking

        value = blocking(value)
        globals()[name] = value
    return value


def __dir__() -> list[str]:
    return list(__all__)
