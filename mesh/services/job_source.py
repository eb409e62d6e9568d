"""Reads the application's jobs for `Node.map`, only as fast as they are needed."""

import asyncio
from collections.abc import AsyncIterable, AsyncIterator, Callable, Iterable, Iterator

from covey.errors import StateError
from covey.system.threads import ThreadedIterator
from covey.util.cycles import cancel_and_release


class JobSource[J]:
    """An iterable of jobs. A synchronous one is read during `read_ahead`, and an asynchronous one by a task.

    Args:
        jobs: the application's iterable.
        needs_job: returns whether to read another job.
        add: gets each job.
        on_end: called when the iterable is exhausted or has raised an error.

    Attributes:
        error: why it ended early.
    """

    def __init__(
        self,
        jobs: Iterable[J] | AsyncIterable[J],
        needs_job: Callable[[], bool],
        add: Callable[[J], None],
        on_end: Callable[[], None],
    ) -> None:
        self._jobs: Iterator[J] | AsyncIterator[J] | None = (
            aiter(jobs) if isinstance(jobs, AsyncIterable) else iter(jobs)
        )
        self._needs_job = needs_job
        self._add = add
        self._on_end = on_end
        self._loop = asyncio.get_running_loop()
        self._reader: asyncio.Task[None] | None = None
        self._has_demand = asyncio.Event()
        self.error: BaseException | None = None

    @property
    def has_ended(self) -> bool:
        """Whether no further job will come."""
        return self._jobs is None

    def start(self, name: str, on_arrival: Callable[[], None]) -> None:
        """Start the task for an asynchronous iterable; it calls `on_arrival` after it has added a job."""
        if isinstance(self._jobs, AsyncIterator):
            self._reader = self._loop.create_task(self._read(self._jobs, on_arrival), name=name)

    def stop(self) -> None:
        """Cancel the task, if there is one."""
        if self._reader is not None:
            cancel_and_release(self._reader)

    def release(self) -> None:
        """Drop the callbacks after `stop`, because a reference cycle with their owner would keep the unread jobs."""
        self._needs_job = lambda: False
        self._add = lambda _job: None

    def read_ahead(self) -> None:
        """Add jobs for as long as they are needed, or wake the task that does so."""
        if self._reader is not None:
            self._has_demand.set()
            return
        jobs = self._jobs
        if not isinstance(jobs, Iterator):
            return
        try:
            while self._needs_job():
                self._add(next(jobs))
        except StopIteration:
            self._end(None)
        except Exception as error:
            self._end(error)

    async def _read(self, jobs: AsyncIterator[J], on_arrival: Callable[[], None]) -> None:
        try:
            while True:
                while not self._needs_job():
                    self._has_demand.clear()
                    await self._has_demand.wait()
                self._add(await anext(jobs))
                on_arrival()
        except StopAsyncIteration:
            self._end(None)
        except Exception as error:
            self._end(error)
        except asyncio.CancelledError:
            self._end(StateError("the source of the jobs was cancelled"))
            raise
        finally:
            if isinstance(jobs, ThreadedIterator):
                jobs.close()

    def _end(self, error: BaseException | None) -> None:
        self._jobs = None
        self.error = error
        self._on_end()
