"""Numbered calls and jobs, and the invariants that their outcomes must satisfy."""

from __future__ import annotations

import itertools
from collections import Counter
from math import inf

import covey
from covey.mesh.services.jobs import DEFAULT_ATTEMPTS


class Requests:
    """Makes and checks the calls and jobs of one run. Each has a number of its own, which its handler reports."""

    def __init__(self, run):
        self._run, self._scenario = run, run.scenario
        self._fail = run.scenario.timeline.violation
        self._numbers = itertools.count()
        self._allowed_starts = {}
        """By number, how often a handler may start."""
        self._starts = Counter()

    def note_start(self, number):
        """Record that another node's handler has started."""
        self._starts[number] += 1
        self._check_starts(number)

    def _check_starts(self, number):
        if (starts := self._starts[number]) > (allowed := self._allowed_starts[number]):
            self._fail("handlers", f"request {number} of {self._run.name} ran {starts} times, not {allowed}")

    def _check_answer(self, expected, answer):
        if answer != expected:
            self._fail("values", f"{self._run.name} got the answer {answer!r} instead of {expected!r}")

    async def call(self, member, **options):
        """Call a member's echo service. Return the error if the manual lists it, or None for an answer."""
        self._allowed_starts[number := next(self._numbers)] = 1
        try:
            self._check_answer(number, await self._run.node.call(f"echo/{member.name}", number, **options))
        except (covey.NoRoute, covey.CallRefused) as error:
            self._allowed_starts[number] = 0
            self._check_starts(number)
            return error
        except (covey.CallTimeout, covey.ProviderGone) as error:
            return error
        return None

    async def map(self, count, *, retry=False, timeout=None, may_fail=True):
        """Give jobs to the workers, and check that each has one result."""
        jobs, results = list(itertools.islice(self._numbers, count)), Counter()
        self._allowed_starts.update(dict.fromkeys(jobs, inf if retry else 1))
        async for result in self._run.node.map("square", jobs, retry=retry, timeout=timeout):
            results[result.job] += 1
            if result.error is None:
                self._check_answer(result.job**2, result.value)
            elif not (may_fail and self._explains(result.error, retry, timeout)):
                self._fail("jobs", f"a job of {self._run.name} failed with {result.error!r}")
        if results != Counter(jobs):
            self._fail("jobs", f"{self._run.name} gave {count} jobs, and got these results: {dict(results)}")

    def _explains(self, error, retry, timeout):
        if isinstance(error, covey.CallTimeout):
            return timeout is not None
        # The event of the last loss may still be on its way.
        return isinstance(error, covey.ProviderGone) and (not retry or self._losses() + 1 >= DEFAULT_ATTEMPTS)

    def _losses(self):
        """Return how often at most a worker has been lost: it has exited here, dropped this run, or is leaving."""
        run = self._run
        return sum(
            max(run.exit_counts[other.name], other.left_at < inf) + other.exit_counts[run.name]
            for other in self._scenario.runs.values()
        )
