"""A simulated process: the tasks, callbacks and sockets that are stopped or killed together."""

import asyncio
import time
from contextvars import Context
from math import inf

from .loop import PROCESS, TimerHandle

_FIRST_PID = 100


class Process:
    """Create one with `Host.process`, `Host.start` or `Host.start_node`.

    Attributes:
        task: the main task, if the process was started with one.
        node: the node of `Host.start_node`.
        callback_time: seconds of computing that each callback takes, for a slow or overloaded program.
    """

    def __init__(self, host, name):
        self.host = host
        self.name = name
        self.pid = _FIRST_PID + len(host.processes)
        self.task = None
        self.node = None
        self.started_at = self.call(time.monotonic)
        self.callback_time = 0.0
        self.is_running = True
        self.is_dead = False
        self.sockets = {}
        self.held = []
        """Callbacks that became due while the process did not run."""
        self.last_received = {}
        """By sending process, the last datagram that has reached one of its sockets."""
        self.overflowed_at = {}
        """By sender of datagrams and local port, the loop's time when a full receive buffer dropped its last one."""
        self._loop = host.loop
        self._is_stopped = False
        self._blocked_until = -inf
        self._entered = []
        self._uptime = 0.0
        self._changed_at = host.loop.now

    def __repr__(self):
        return f"<Process {self.name}>"

    @property
    def uptime(self):
        """The seconds for which its event loop has been able to run callbacks."""
        return self._uptime + (self._loop.now - self._changed_at if self.is_running else 0.0)

    @property
    def runs_threads(self):
        """Whether its other threads run. They do while its event loop is only blocked."""
        return not (self.is_dead or self._is_stopped)

    def run(self, coroutine):
        """Run a coroutine in this process, and return its task. The task never ends if the process is killed."""
        context = Context()
        context.run(PROCESS.set, self)
        task = context.run(self._loop.create_task, coroutine)
        task.belongs_to_test = True
        return task

    def call(self, function, *arguments, **options):
        """Call a plain function in this process, and return its result."""
        token = PROCESS.set(self)
        try:
            return function(*arguments, **options)
        finally:
            PROCESS.reset(token)

    async def enter(self, manager):
        """Enter an asynchronous context manager, such as a subscription, and stay in it until `exit`."""
        entered = self._loop.create_future()
        released = asyncio.Event()

        async def hold():
            try:
                async with manager as value:
                    entered.set_result(value)
                    await released.wait()
            except Exception as error:
                if entered.done():
                    raise
                entered.set_exception(error)

        self._entered.append((self.run(hold()), released))
        return await entered

    async def exit(self):
        """End in order: leave what was entered, last first, and cancel the main task."""
        while self._entered:
            task, released = self._entered.pop()
            released.set()
            await task
        if self.task is not None:
            self.task.cancel()
            await asyncio.wait([self.task])
        self.kill()

    async def fail(self):
        """End in order after an exception, so that its node does not wait for backlogs."""
        await self.run(self.node.__aexit__(RuntimeError, RuntimeError(), None))
        await self.exit()

    def kill(self):
        """End the process as SIGKILL does: the kernel closes its sockets, and none of its code runs again."""
        self.is_dead = True
        self._set_running(False)
        for sock in list(self.sockets):
            sock.release()

    def stop(self):
        """Suspend the process as SIGSTOP does. Its kernel still accepts connections and acknowledges data."""
        self._is_stopped = True
        self._set_running(False)

    def resume(self):
        """Continue after `stop`. Overdue timers run before sockets are read, because the signal interrupted `epoll`."""
        self._is_stopped = False
        self._continue(timers_first=True)

    def block(self, seconds):
        """Keep the event loop busy, as a long computation does. Afterwards, sockets are read before timers run."""
        self._blocked_until = max(self._blocked_until, self._loop.now) + seconds
        self._set_running(False)
        self._loop.schedule(self._blocked_until, self._continue)

    def revive(self):
        """Let even a killed process run again, so that its tasks can be cancelled when the world ends."""
        self.is_dead = False
        self._blocked_until = -inf
        self.callback_time = 0.0
        self.resume()

    def _set_running(self, is_running):
        self._uptime = self.uptime
        self._changed_at = self._loop.now
        self.is_running = is_running

    def _continue(self, timers_first=False):
        is_paused = self._is_stopped or self._loop.now < self._blocked_until
        if self.is_running or self.is_dead or is_paused:
            return
        self._set_running(True)
        held = self.held
        self.held = []
        for sock in self.sockets:
            sock.wake()
        for handle in held:
            if isinstance(handle, TimerHandle) and not timers_first:
                self._loop.requeue(handle)
            else:
                self._loop.resume(handle)
