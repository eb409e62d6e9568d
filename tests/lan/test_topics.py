"""Topics between hosts: late subscribers, cut cables, dead publishers and wrong clocks."""

from __future__ import annotations

import asyncio
import sys
from pathlib import Path

import pytest

from tests.conftest import LanFactory

pytestmark = pytest.mark.lan

PROGRAM = str(Path(__file__).parent / "programs/topics.py")


async def test_every_message_is_received_or_counted_as_missed(lan: LanFactory) -> None:
    first, second = lan(hosts=2).hosts
    # The programs replace the clock before covey is imported.
    publisher = await first.start([sys.executable, PROGRAM, "publish", "3600"], fresh=True)
    await publisher.read_until("published")
    subscriber = await second.start([sys.executable, PROGRAM, "subscribe", "-86400"], fresh=True)
    assert await subscriber.read_json(state="running") == {"state": "running", "kept": True}
    report = await subscriber.read_json()
    assert abs(report["late"]) < 60  # the clocks are a day apart
    assert report["missed"] == 0
    second.cut()
    await asyncio.sleep(8)
    second.heal()
    states, before = [], report["last"]
    while report["last"] < before + 5000:
        news = await subscriber.read_json()
        if "state" in news:
            states.append(news)
        else:
            report = news
    # It was declared dead, and came back.
    assert states in ([], [{"state": "dead", "kept": False}, {"state": "running", "kept": True}])
    assert report["first"] + report["heard"] + report["missed"] - 1 == report["last"]
    publisher.kill()
    assert await subscriber.read_json(state="dead") == {"state": "dead", "kept": False}
