"""Replaces the long-running threads that work on files. The files themselves are real."""

from contextvars import copy_context

from covey.system import file_watch
from covey.system.file_thread import FileThread

from .loop import PROCESS
from .patching import Patches


def simulated_file_threads(loop):
    """Return a context manager in which the simulated loop does the work of these threads."""
    patches = Patches()
    patches.set(file_watch, "_watcher", _Watcher(loop))
    patches.set(FileThread, "_submit", lambda _, call: loop.run_in_executor(None, call))
    return patches


class _Watcher:
    """Looks at files outside of a process's callbacks, because the real thread does not wake the event loop."""

    def __init__(self, loop):
        self._loop = loop
        self._contexts = {}

    def add(self, watch):
        self._contexts[watch] = copy_context()
        self._schedule(watch, self._loop.now)

    def remove(self, watch):
        self._contexts.pop(watch, None)

    def _schedule(self, watch, when):
        self._loop.schedule(when, self._contexts[watch].run, self._poll, watch)

    def _poll(self, watch):
        process = PROCESS.get()
        if watch in self._contexts and not (process and process.is_dead):
            self._loop._run_thread(lambda: self._schedule(watch, watch._poll()))
