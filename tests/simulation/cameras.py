"""Programs that fill a slow link with topics, and measure what arrives."""

import asyncio
import time
from itertools import pairwise


class Listener:
    """A subscription with its messages and their delays."""

    @classmethod
    async def start(cls, process, pattern, **options):
        self = cls()
        self.messages = []
        self.delays = []
        self.arrivals = []
        self.subscription = process.call(process.node.subscribe, pattern, **options)
        await process.enter(process.call(self.subscription.on_message, self._note))
        return self

    def _note(self, message):
        self.messages.append(message)
        self.delays.append(time.time() - message.sent)
        self.arrivals.append(time.time())

    @property
    def longest_gap(self):
        return max(later - earlier for earlier, later in pairwise([*self.arrivals, time.time()]))

    @property
    def size(self):
        return sum(len(message.data) for message in self.messages)

    @property
    def accounted(self):
        one = self.subscription
        return len(self.messages) + one.missed + one.skipped + one.expired

    def is_in_order(self):
        return all(first.published < second.published for first, second in pairwise(self.messages))


async def raise_alarms(node, alarms=20):
    for number in range(alarms):
        await asyncio.sleep(0.1)
        await node.publish("alarm", number)
    await asyncio.sleep(0.3)


async def film_together(node, cameras, size, interval):
    while True:
        for camera in range(cameras):
            await node.publish(f"cam/{camera}", bytes(size))
        await asyncio.sleep(interval)
