"""Runs the wave with receivers that answer at once, or fail in one way."""

import asyncio
import time
from types import SimpleNamespace
from uuid import UUID

import pytest

from covey.files import wave
from covey.files.scheduler import Receiver, Scheduler
from covey.files.wire import Order, Phase, Report
from tests.files.test_scheduler import SENDER, manifest_of
from tests.waiting import until

pytestmark = pytest.mark.integration
BLOCKS = 12


@pytest.mark.parametrize("trouble", ["", "is not reached", "hangs", "misses the last message"])
async def test_each_block_is_published_once_and_a_machine_in_trouble_is_left_to_fetch(monkeypatch, trouble):
    scheduler = Scheduler(SENDER, manifest_of(BLOCKS + 1))
    receivers = [Receiver(UUID(int=number + 1), 0) for number in range(5)]
    scheduler.receivers = {one.uuid: one for one in receivers}
    odd = receivers[-1]
    for receiver in receivers:
        have = b"" if receiver is odd else (1 << BLOCKS).to_bytes(2, "little")
        report = Report(Phase.RECEIVING, have=have, needed=10**9)
        scheduler.handle_report(receiver, report, time.monotonic() + 1000)
    reached = {one.uuid for one in receivers if one is not odd or trouble != "is not reached"}
    published = []

    async def publish(_topic, _data, properties=None):
        if properties is None:
            return
        published.append(int(properties["blocks"]))
        is_missed = trouble and (trouble != "misses the last message" or len(published) == BLOCKS)
        for receiver in receivers[:-1] if is_missed else receivers:
            report = Report(Phase.RECEIVING, gained=published[-1:], position=int(properties["position"]))
            scheduler.handle_report(receiver, report, time.monotonic())
        running.handle_report()

    monkeypatch.setattr(wave, "create_exact_only", lambda *_: None)
    monkeypatch.setattr(wave, "make_multicast_only", lambda *_: None)
    monkeypatch.setattr(wave, "multicast_threshold", lambda _: 4)
    monkeypatch.setattr(wave, "multicast_receivers", lambda *_: (set(scheduler.receivers), reached))
    running = wave.Wave(SimpleNamespace(publish=publish), "topic", scheduler, lambda _: asyncio.sleep(0, b""))
    task = asyncio.create_task(running.run())
    await until(lambda: published and scheduler.is_sender_free)
    task.cancel()
    await asyncio.wait([task])
    assert published == list(range(BLOCKS))
    assert list(odd.orders) == [Order(listen=True), Order(listen=False)]
    assert not any(one.is_in_wave for one in receivers)
