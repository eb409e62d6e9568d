"""An event loop whose clock jumps to the next event. All simulated processes and kernels share it."""

import asyncio
import gc
import itertools
import selectors
import weakref
from asyncio.selector_events import BaseSelectorEventLoop
from contextvars import Context, ContextVar, copy_context
from functools import partial
from heapq import heappop, heappush
from inspect import iscoroutine
from pathlib import Path

from msgspec import Struct

PROCESS = ContextVar("process", default=None)
"""The running process. Tasks and callbacks inherit it from the code that creates them."""

BOOT_TIME = 1000.0
"""The monotonic clock's first value."""
_CALLBACK_TIME = 2e-6
"""Every callback takes this long, so that a loop which polls the clock makes progress."""
_THREAD_START_TIME = 1e-4
_TESTS = str(Path(__file__).parents[2])
_COLLECT_INTERVAL = 100_000
"""Iterations between garbage collections. Automatic ones would run finalizers at unrepeatable moments."""
_RETRIEVAL_TIME = 1.0
"""Seconds of uptime that a process may take to retrieve a task's exception."""


class Deadlock(Exception):
    """Everything waits, and no timer is set."""


class _Task(asyncio.Task):
    """A task whose place in a set does not depend on its address in memory."""

    def __init__(self, coroutine, *, loop, **options):
        self._number = next(loop.numbers)
        self.belongs_to_test = iscoroutine(coroutine) and coroutine.cr_code.co_filename.startswith(_TESTS)
        super().__init__(coroutine, loop=loop, **options)

    def __hash__(self):
        return self._number

    def cancel(self, msg=None):
        """Keep an unretrieved exception, which asyncio would no longer report after this call."""
        if self._log_traceback:
            return False
        return super().cancel(msg)


class _Handle(Struct, eq=False):
    """Replaces asyncio's handle, which is several times slower to create."""

    callback: object
    arguments: tuple
    context: Context
    is_cancelled: bool = False

    def cancel(self):
        self.is_cancelled = True
        self.callback = None
        self.arguments = None

    def cancelled(self):
        return self.is_cancelled


class _SocketHandle(_Handle):
    pass


class TimerHandle(_Handle):
    due: float = 0.0

    def when(self):
        return self.due


class Loop(BaseSelectorEventLoop):
    # A loop has so many attributes that Python's fast lookup would not apply to these.
    __slots__ = ("_closed", "_events", "_ready", "_stopping", "changed", "now", "numbers", "time")

    def __init__(self, random):
        super().__init__(selectors.SelectSelector())
        self._debug = False
        self.now = BOOT_TIME
        self.time = partial(getattr, self, "now")  # A method would cost a Python call.
        self.numbers = itertools.count()
        self.sockets = {}
        """Open sockets by descriptor."""
        self.changed = {}
        """The sockets that may be ready, by descriptor."""
        self.tasks = {}
        """The process of each unfinished task. The references keep a killed process's tasks from being finalized."""
        self.thread_time = None
        """Seconds that the running thread has slept; None outside of threads."""
        self._random = random
        self._events = []
        self._failed = weakref.WeakKeyDictionary()
        self._iterations = 0
        self.set_task_factory(self._create_task)

    get_debug = bool
    """Returns False without a Python call. Every handle and future asks for it."""

    def call_soon(self, callback, *arguments, context=None):
        if self._closed:
            raise RuntimeError("Event loop is closed")
        handle = _Handle(callback, arguments, copy_context() if context is None else context)
        self._ready.append(handle)
        return handle

    def schedule(self, when, function, *arguments):
        """Call a function of the kernel or the network, which no stopped process can hold up."""
        heappush(self._events, (when, next(self.numbers), function, arguments))

    def call_at(self, when, callback, *arguments, context=None):
        timer = TimerHandle(callback, arguments, copy_context() if context is None else context, False, when)
        heappush(self._events, (when, next(self.numbers), None, timer))
        return timer

    def call_later(self, delay, callback, *arguments, context=None):
        return self.call_at(self.now + delay, callback, *arguments, context=context)

    def timers(self):
        return [timer for _, _, function, timer in self._events if function is None and not timer.cancelled()]

    def has_due_callbacks(self, process):
        """A repeating timer is among these from its expiry until it is set again."""
        handles = (*self._ready, *process.held)
        return any(not one.cancelled() and one.context.get(PROCESS) is process for one in handles)

    def _create_task(self, loop, coroutine, **options):
        task = _Task(coroutine, loop=loop, **options)
        self.tasks[task] = (options.get("context") or copy_context()).get(PROCESS)
        task.add_done_callback(self._finish_task)
        return task

    def _finish_task(self, task):
        process = self.tasks.pop(task)
        if task._log_traceback:
            self._failed[task] = process, process and process.uptime

    def report_failed_tasks(self):
        """Report the exceptions that nobody has retrieved. asyncio does so only when it finalizes their tasks."""
        if any(task._log_traceback for task in self._failed):
            gc.collect()
        for task, (process, uptime) in self._failed.items():
            if task._log_traceback and (task.belongs_to_test or not self._was_interrupted(process, uptime)):
                message = "Task exception was never retrieved"
                self.call_exception_handler({"message": message, "exception": task.exception()})

    def _was_interrupted(self, process, uptime):
        """Return whether a process or the run ended before another task could retrieve an exception of that uptime."""
        if process is None or process.uptime >= uptime + _RETRIEVAL_TIME:
            return False
        if process not in self.tasks.values():
            return False
        return process.is_dead or self.has_due_callbacks(process)

    def _run_once(self):
        """Run iterations until the loop stops, which saves two calls for each."""
        ready = self._ready
        events = self._events
        computed = {}
        while True:
            self._iterations += 1
            if self._iterations % _COLLECT_INTERVAL == 0:
                gc.collect(0)
            if not ready or self.changed or (events and events[0][0] <= self.now):
                self._advance()
            count = len(ready)
            while count:
                count -= 1
                handle = ready.popleft()
                if handle.is_cancelled:
                    continue
                process = handle.context.get(PROCESS)
                if process is None or process.is_running:
                    self.now += _CALLBACK_TIME
                    try:
                        callback = handle.callback
                        handle.context.run(callback, *handle.arguments)
                    except SystemExit, KeyboardInterrupt:
                        raise
                    except BaseException as error:
                        message = f"Exception in callback {callback!r}"
                        self.call_exception_handler({"message": message, "exception": error})
                    if process is not None and process.callback_time:
                        computed[process] = computed.get(process, 0.0) + process.callback_time
                elif type(handle) is not _SocketHandle:  # A socket that is still ready is reported again.
                    process.held.append(handle)
            # They must not keep objects alive.
            handle = None
            callback = None
            if computed:
                for process, seconds in computed.items():
                    process.block(seconds)
                computed.clear()
            if self._stopping:
                return

    def _advance(self):
        """Move the clock until there is something to run. Queue the callbacks of sockets, and then the due timers."""
        events = self._events
        timers = []
        while True:
            while events and events[0][0] <= self.now:
                _, _, function, argument = heappop(events)
                if function is not None:
                    function(*argument)
                elif not argument.is_cancelled:
                    timers.append(argument)
            if self.changed:
                self._poll()
            if timers or self._ready or self._stopping:
                self._ready += timers
                return
            while events and events[0][2] is None and events[0][3].is_cancelled:
                heappop(events)
            if not events:
                raise Deadlock("every task waits, and no timer is set")
            self.now = events[0][0]

    def _poll(self):
        sockets = self.changed.values()
        self.changed = {}
        if len(sockets) > 1:
            sockets = list(sockets)
            self._random.shuffle(sockets)
        for sock in sockets:
            if not sock.process.is_running:
                continue
            if sock.reader is not None and sock.is_readable():
                self._ready.append(sock.reader)
                self.changed[sock.descriptor] = sock
            if sock.writer is not None and sock.is_writable():
                self._ready.append(sock.writer)
                self.changed[sock.descriptor] = sock

    def resume(self, handle):
        """Queue a callback that was held while its process did not run."""
        self._ready.append(handle)

    def requeue(self, timer):
        """Queue an overdue timer behind the callbacks of sockets."""
        heappush(self._events, (self.now, next(self.numbers), None, timer))

    # Sockets

    def _watch(self, descriptor, role, handle):
        sock = self.sockets.get(descriptor if isinstance(descriptor, int) else descriptor.fileno())
        if sock is None:
            return False
        previous = getattr(sock, role)
        setattr(sock, role, handle)
        sock.wake()
        if previous is not None:
            previous.cancel()
        return previous is not None

    def _add_reader(self, descriptor, callback, *arguments, context=None):
        handle = _SocketHandle(callback, arguments, copy_context() if context is None else context)
        self._watch(descriptor, "reader", handle)
        return handle

    def _add_writer(self, descriptor, callback, *arguments, context=None):
        handle = _SocketHandle(callback, arguments, copy_context() if context is None else context)
        self._watch(descriptor, "writer", handle)
        return handle

    def _remove_reader(self, descriptor):
        return self._watch(descriptor, "reader", None)

    def _remove_writer(self, descriptor):
        return self._watch(descriptor, "writer", None)

    def _make_self_pipe(self):
        """Do nothing, because no other thread has to wake this loop."""

    _close_self_pipe = _write_to_self = _make_self_pipe

    # Threads

    def start_thread(self, function):
        """Run a function soon, in one step. Its sleeps delay only the results that it passes to the loop."""
        self.schedule(self.now + _THREAD_START_TIME, copy_context().run, self._run_thread, function)

    def _run_thread(self, function):
        self.thread_time = 0.0
        asyncio._set_running_loop(None)
        try:
            function()
        finally:
            asyncio._set_running_loop(self)
            self.thread_time = None

    def call_soon_threadsafe(self, callback, *arguments, context=None):
        if self.thread_time:
            return self.call_later(self.thread_time, callback, *arguments, context=context)
        return self.call_soon(callback, *arguments, context=context)

    def run_in_executor(self, executor, function, *arguments):
        future = self.create_future()

        def finish(setter, outcome):
            if not future.done():
                setter(outcome)

        def work():
            if future.cancelled():
                return
            try:
                self.call_soon_threadsafe(finish, future.set_result, function(*arguments))
            except Exception as error:
                self.call_soon_threadsafe(finish, future.set_exception, error)

        self.start_thread(work)
        return future
