"""Names are looked up without blocking anything else."""

import asyncio
import socket
import threading
from collections import Counter
from collections.abc import Iterator
from typing import Any

import pytest

from covey.transports.lookup import MAX_THREADS, lookup
from tests.waiting import until


@pytest.fixture
def asked(monkeypatch: pytest.MonkeyPatch) -> Iterator[Counter[str]]:
    """A resolver that answers names starting with `near`, and blocks on others until the test ends."""
    over, names = threading.Event(), Counter[str]()

    def getaddrinfo(host: str, port: int, **_: object) -> list[Any]:
        names[host] += 1
        if not host.startswith(("near", "localhost")):
            over.wait(30)
        return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", ("10.0.0.1", port))]

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    yield names
    over.set()


@pytest.mark.parametrize(
    ("host", "answer"),
    [
        ("10.0.0.9", (socket.AF_INET, ("10.0.0.9", 5))),
        ("fd00::1", (socket.AF_INET6, ("fd00::1", 5, 0, 0))),
        ("fe80::1%lo", (socket.AF_INET6, ("fe80::1", 5, 0, 1))),
        ("fe80::1%1", (socket.AF_INET6, ("fe80::1", 5, 0, 1))),
    ],
)
async def test_a_numeric_address_skips_the_resolver(host: str, answer: object, asked: Counter[str]) -> None:
    assert await lookup(host, 5) == [answer]
    assert not asked


async def test_unanswered_lookups_do_not_block_others(asked: Counter[str]) -> None:
    silent = [asyncio.create_task(lookup(f"away-{number}", 5)) for number in range(MAX_THREADS - 1)]
    await asyncio.sleep(0)
    assert await lookup("near", 7) == [(socket.AF_INET, ("10.0.0.1", 7))]
    await asyncio.to_thread(int)  # They do not block asyncio's thread pool either.
    silent += [asyncio.create_task(lookup(f"late-{number}", 5)) for number in range(10)]
    await asyncio.sleep(0)
    assert await lookup("localhost", 7)
    for sock in silent:
        sock.cancel()
    await asyncio.wait(silent)


async def test_concurrent_lookups_of_one_name_are_shared(asked: Counter[str]) -> None:
    impatient = asyncio.create_task(lookup("away", 5))
    await asyncio.sleep(0)
    impatient.cancel()
    others = [asyncio.create_task(lookup("away", 5)) for _ in range(5)]
    await until(lambda: asked)
    await asyncio.sleep(0.05)
    assert asked == {"away": 1}
    for other in others:
        other.cancel()


@pytest.mark.parametrize("host", ["a..b", "a" * 64, "no.such.name.invalid"])
async def test_an_invalid_name_raises_oserror(host: str) -> None:
    with pytest.raises(socket.gaierror):
        await lookup(host, 5)
