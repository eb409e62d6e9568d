import asyncio
from math import inf
from types import SimpleNamespace

import pytest

from covey.errors import OptionError
from covey.files import bandwidth
from covey.files.bandwidth import Bandwidth, checked_limit
from covey.files.manifest import BLOCK_SIZE


@pytest.mark.parametrize(
    ("given", "limit"),
    [
        (None, inf),
        (20_000, 20_000),
        ("50MB", 50e6),
        ("50M", 50e6),
        ("1.5 GB/s", 1.5e9),
        ("500KB", 500e3),
        ("2MiB", 2 << 20),
        ("400Mbit", 50e6),
        ("80Mbps", 10e6),
    ],
)
def test_a_limit_has_a_unit(given, limit):
    assert checked_limit(given) == limit


@pytest.mark.parametrize(
    "given", ["50", "", "50Mb", "50mb", "-1MB", "0MB", "1kB", 50, True, float("nan"), b"50MB"]
)
def test_other_limits_are_refused(given):
    with pytest.raises(OptionError, match="bwlimit"):
        checked_limit(given)


@pytest.mark.parametrize("limit", [200_000, 5_000_000, 50_000_000])
async def test_several_streams_together_stay_just_below_the_limit_in_every_second(monkeypatch, limit):
    clock = SimpleNamespace(now=100.0)

    async def sleep(seconds):
        clock.now += seconds + 1e-6
        await asyncio.sleep(0)

    monkeypatch.setattr(bandwidth, "time", SimpleNamespace(monotonic=lambda: clock.now))
    monkeypatch.setattr(bandwidth, "asyncio", SimpleNamespace(sleep=sleep, Lock=asyncio.Lock))
    link = Bandwidth(limit)
    batch = bytes(BLOCK_SIZE)
    sent = []

    async def stream():
        while clock.now < 103:
            sent.extend([(clock.now, len(part)) async for part in link.paced(batch, link.part_size)])

    await asyncio.gather(stream(), stream(), stream())
    busiest = max(sum(size for then, size in sent if start <= then < start + 1) for start, _ in sent)
    assert 0.9 * limit < busiest < 0.97 * limit


@pytest.mark.parametrize(
    ("part_size", "parts"), [(0, [b"abcd"]), (3, [b"abc", b"d"]), (2, [b"ab", b"cd", b""])]
)
async def test_the_last_part_is_shorter(part_size, parts):
    assert [part async for part in Bandwidth(inf).paced(b"abcd", part_size)] == parts
