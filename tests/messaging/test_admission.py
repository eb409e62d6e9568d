"""Failed handshakes are charged to their source, and not to anyone else."""

import asyncio
import logging
from collections.abc import AsyncIterator
from typing import cast

import pytest

from covey.messaging import Dealer, Pull, Push, Router
from covey.messaging import admission as doors
from covey.messaging.admission import (
    GLOBAL_BURST,
    GLOBAL_RATE,
    MAX_SOURCES,
    REPORT_INTERVAL,
    Admission,
    HalfOpen,
)
from covey.messaging.events import HandshakeFailure, Refused
from covey.messaging.pipe import Pipe
from covey.security.curve.keys import CurveKeys
from covey.security.curve.security import CurveClient, CurveServer
from covey.security.mechanism import Security
from covey.security.noise.security import NoiseServer
from covey.security.plain import PlainServer
from covey.transports.stream import StreamLink
from covey.transports.zmtp.greeting import Greeting
from tests.messaging.helpers import soon

SERVER, CLIENT = CurveKeys.generate(), CurveKeys.generate()


def test_only_failures_cost_tokens_and_tokens_refill_over_time() -> None:
    admission = Admission(burst=3, rate=2.0)
    for _ in range(100):
        assert admission.admits("a", 1.0)
    for _ in range(3):
        admission.failed("a", 1.0)
    assert not admission.admits("a", 1.0)
    assert not admission.admits("a", 1.4)
    assert admission.admits("b", 1.4)
    assert admission.admits("a", 1.5)
    admission.failed("a", 1.5)
    assert not admission.admits("a", 1.5)
    assert admission.admits("a", 100.0)
    assert admission.refused == 3


def test_tokens_refill_during_a_handshake_that_fails() -> None:
    admission = Admission(burst=3, rate=1.0)
    for _ in range(3):
        admission.failed("a", 0.0)
    assert admission.admits("a", 1.0)
    admission.failed("a", 3.0)
    admission.failed("a", 3.0)
    assert admission.admits("a", 3.0)
    admission.failed("a", 3.0)
    assert not admission.admits("a", 3.0)


def test_the_global_limit_applies_across_sources() -> None:
    admission = Admission()
    crowd = [f"10.0.0.{number}" for number in range(200)]
    for _ in range(GLOBAL_BURST // len(crowd)):
        for source in crowd:
            admission.failed(source, 1.0)
    assert admission.admits(crowd[0], 1.0)
    for source in crowd:
        admission.failed(source, 1.0)
    assert not any(admission.admits(source, 1.1) for source in crowd)
    assert admission.admits("10.0.1.1", 1.1)
    admission.failed("10.0.1.1", 1.1)
    assert admission.admits("10.0.1.1", 1.1)
    admission.succeeded(crowd[7])
    assert admission.admits(crowd[7], 1.1)
    assert admission.admits(crowd[0], 1.0 + 2 * GLOBAL_BURST / GLOBAL_RATE)


def test_a_success_refunds_at_most_one_token() -> None:
    admission = Admission(burst=2, rate=0.0)
    for source in ("a", "b"):
        admission.succeeded(source)
        for _ in range(5):
            admission.failed(source, 1.0)
    admission.succeeded("a")
    assert admission.admits("a", 1.0)
    assert not admission.admits("b", 1.0)
    for _ in range(5):
        admission.succeeded("a")
    admission.failed("a", 1.0)
    assert admission.admits("a", 1.0)
    admission.failed("a", 1.0)
    assert not admission.admits("a", 1.0)


def test_refusals_are_reported_periodically_with_their_count() -> None:
    admission = Admission(burst=1, rate=0.0)
    admission.failed("a", 0.0)
    reported = []
    for number in range(50):
        now = number * REPORT_INTERVAL / 10
        assert not admission.admits("a", now)
        report = admission.due_report("a", now)
        reported += [report.count] if report else []
    assert reported == [1, 10, 10, 10, 10]
    assert admission.due_report("nobody", 0.0) is None


def test_reports_about_many_sources_are_rate_limited() -> None:
    admission = Admission(burst=1, rate=0.0)
    crowd = [f"10.0.0.{number}" for number in range(200)]
    for source in crowd:
        admission.failed(source, 1.0)
    reported = 0
    for tenth in range(100):
        for source in crowd:
            now = 1.0 + tenth / 10
            admission.admits(source, now)
            reported += admission.due_report(source, now) is not None
    assert 40 <= reported <= 51


def test_the_table_of_sources_is_bounded_and_the_oldest_is_evicted() -> None:
    admission = Admission(burst=1)
    for number in range(3 * MAX_SOURCES):
        admission.failed(f"2001:db8::{number:x}", 1.0)
    assert len(admission) == MAX_SOURCES
    assert admission.admits("2001:db8::0", 1.0)
    assert not admission.admits(f"2001:db8::{3 * MAX_SOURCES - 1:x}", 1.0)


class Closable:
    def close(self) -> None: ...


@pytest.mark.promise("admission")
def test_the_oldest_handshake_of_the_largest_source_is_evicted() -> None:
    half_open = HalfOpen(4)
    link = cast("StreamLink", Closable())
    pipes = [cast("Pipe", object()) for _ in range(6)]
    for pipe, source in zip(pipes, ("honest", "flooder", "flooder", None, None, "flooder"), strict=True):
        assert half_open.eviction_candidate() is None
        half_open.add(pipe, link, source)
    for gone in (1, 2):
        assert half_open.eviction_candidate() is pipes[gone]
        assert half_open.pop(pipes[gone]) is link
        half_open.add(cast("Pipe", object()), link, "flooder")
    assert half_open.pop(pipes[1]) is None
    assert set(pipes[:1] + pipes[3:]) <= set(half_open)


@pytest.fixture(params=["CURVE", "NOISE", "PLAIN"])
async def guarded(
    request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator[tuple[Router, tuple[str, int]]]:
    """Yield a socket that tolerates three failed handshakes, and its address."""
    monkeypatch.setattr(doors, "Admission", lambda: Admission(burst=3, rate=0.0))
    kinds: dict[str, Security] = {
        "CURVE": CurveServer(SERVER),
        "NOISE": NoiseServer(SERVER),
        "PLAIN": PlainServer(lambda request: pytest.fail("nobody came so far")),
    }
    async with Router(security=kinds[request.param]) as router:
        endpoint = await router.bind("tcp://127.0.0.1:*")
        yield router, ("127.0.0.1", int(endpoint.rpartition(":")[2]))


@pytest.mark.promise("admission")
async def test_a_source_that_fails_too_often_is_closed_on_accept_and_reported(
    guarded: tuple[Router, tuple[str, int]], caplog: pytest.LogCaptureFixture
) -> None:
    """The first connection announces an oversized handshake frame, and is closed without waiting for its body."""
    router, where = guarded
    mechanism = cast("Security", router._connections.security).mechanism
    oversized = Greeting(mechanism).encode() + b"\x06" + (2**40).to_bytes(8, "big")
    async with asyncio.timeout(60), router.events() as events:
        for start in (oversized, b"GET / HTTP/1.1\r\n\r\n" + bytes(64), b""):
            reader, writer = await asyncio.open_connection(*where)
            writer.write(start)
            if not start:
                writer.write_eof()
            while await reader.read(1000):
                pass
            writer.close()
        with caplog.at_level(logging.WARNING):
            for _ in range(5):
                reader, writer = await asyncio.open_connection(*where)
                assert await reader.read() == b""
                writer.close()
        seen = [await anext(events) for _ in range(7)]
    assert sum(isinstance(event, HandshakeFailure) for event in seen) == 3
    (refused,) = [event for event in seen if isinstance(event, Refused)]
    assert (refused.peer_address.partition(":")[0], refused.count) == ("127.0.0.1", 1)
    assert "failed handshakes" in refused.reason
    statistics = router.statistics()
    assert (statistics.handshakes_failed, statistics.refused) == (3, 5)
    assert sum("refused" in record.getMessage() for record in caplog.records) == 1


async def test_a_socket_without_authentication_counts_no_failures(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(doors, "Admission", lambda: Admission(burst=1, rate=0.0))
    async with Pull() as pull, pull.events() as events:
        endpoint = await pull.bind("tcp://127.0.0.1:*")
        for _ in range(3):
            _, writer = await asyncio.open_connection("127.0.0.1", int(endpoint.rpartition(":")[2]))
            writer.close()
            while not isinstance(await soon(anext(events)), HandshakeFailure):
                pass
        async with Push() as push:
            await push.connect(endpoint)
            await push.send(b"here")
            assert await soon(pull.recv()) == b"here"
    assert pull.statistics().refused == 0


@pytest.mark.promise("admission")
@pytest.mark.integration
async def test_honest_clients_sharing_an_address_may_connect_and_reconnect_together(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Far more clients than the failure limit connect and later reconnect, and none is refused."""
    count = 200
    monkeypatch.setattr(doors, "Admission", lambda: Admission(burst=count // 10, rate=0.0))
    security = CurveClient(CLIENT, SERVER.public)
    async with asyncio.timeout(30):
        clients = [Dealer(security=security, linger=0, reconnect_ivl=5) for _ in range(count)]
        endpoint = "tcp://127.0.0.1:*"
        for _ in range(2):
            async with Router(security=CurveServer(SERVER), backlog=count) as router:
                bound = await router.bind(endpoint)
                if endpoint != bound:
                    endpoint = bound
                    for client in clients:
                        await client.connect(endpoint)
                await router.wait_connected(count)
                assert router.statistics().refused == 0
        for client in clients:
            await client.close()
