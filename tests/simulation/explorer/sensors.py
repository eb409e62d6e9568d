"""Short-lived publishers, which send a few readings with `wait=True` and end at once. They deliver them, or say so."""

import asyncio
import random
from math import inf

from . import programs


class Sensor:
    """Runs a member again and again, as cron does, and checks who gets its readings."""

    def __init__(self, scenario, member):
        self.member = member
        self._scenario = scenario
        self._invariants = scenario.invariants
        self._random = random.Random(f"sensor {scenario.seed}")
        self._topic = f"s/{member.name}/reading"
        self._claims = []
        """Pairs of a run that has ended without a warning, and a subscription of one of its peers."""

    async def report_for(self, seconds):
        deadline = self._scenario.now + seconds
        await asyncio.sleep(self._random.uniform(0, 10))
        while self._scenario.now < deadline:
            await self.report()
            await asyncio.sleep(self._random.uniform(0, 15))

    async def report(self, *, wait=True):
        """Run once. Every subscriber that no fault has affected must have the readings afterwards."""
        scenario = self._scenario
        count = self._random.choice((1, 1, 20))
        has_published = asyncio.Event()

        async def publish(run):
            for _ in range(count):
                await run.publish(self._topic, 100, wait=wait)
            has_published.set()

        self.member.programs = [programs.watch, publish]
        self.member.start()
        run = self.member.run
        streams = self._running_subscriptions()
        async with asyncio.timeout(self._invariants.LEAVING_TIME):
            await has_published.wait()
        peers = set(run.present)
        await run.leave()
        if run.name not in scenario.timeline.warned:
            self._claims += [(run, stream) for stream in streams if stream.run.name in peers]
        await asyncio.sleep(self._invariants.slack + programs.READING_PAUSE)
        since = run.started_at - self._invariants.meeting_time
        for stream in streams:
            if stream.opened_at <= since and scenario.faults.last_fault(run, stream.run) <= since:
                self._check(run, stream, "although nothing was wrong")

    def check_all(self, circumstance):
        """Check that every subscriber has the readings of the last run, whatever the faults were."""
        for stream in self._running_subscriptions():
            self._check(self.member.run, stream, circumstance)

    def check_claims(self):
        """Check after healing that a run without a warning has delivered, whatever the faults were."""
        for run, stream in self._claims:
            self._check(run, stream, "without a warning")

    def _running_subscriptions(self):
        opened_by = self._scenario.now - self._invariants.slack
        streams = [stream for run in self._scenario.runs.values() if run.is_alive for stream in run.streams]
        return [stream for stream in streams if stream.matches(self._topic) and stream.opened_at <= opened_by]

    def _check(self, run, stream, circumstance):
        if not stream.run.is_alive or stream.run.member.revoked_at < inf:
            return
        if not stream.has_all(run, self._topic):
            self._scenario.timeline.violation(
                "readings", f"{stream} lacks some of {run.name}, {circumstance}"
            )
