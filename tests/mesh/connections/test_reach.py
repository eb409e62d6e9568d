"""Whether newly found nodes accept connections."""

from __future__ import annotations

import asyncio
import socket
from functools import partial
from uuid import UUID

from covey.discovery.sighting import Place
from covey.mesh.connections.reach import Check, ReachChecks


async def test_many_nodes_are_checked_and_each_result_is_reported() -> None:
    found: dict[UUID, bool] = {}
    all_found = asyncio.Event()

    def report(uuid: UUID, failure: OSError | None) -> None:
        found[uuid] = failure is None
        if len(found) == 200:
            all_found.set()

    with socket.socket() as listening, socket.socket() as closed:
        listening.bind(("127.0.0.1", 0))
        listening.listen(512)
        closed.bind(("127.0.0.1", 0))
        checks = ReachChecks()
        for number in range(200):
            port = (closed, listening)[number % 2].getsockname()[1]
            checks.start(
                Check(Place("127.0.0.1", port, "lo", 1), 30.0, None, partial(report, UUID(int=number)))
            )
        await all_found.wait()
        checks.close()
    assert found == {UUID(int=number): number % 2 == 1 for number in range(200)}


async def test_questions_for_the_owner_count_against_the_limit(monkeypatch) -> None:
    running, most, results = set(), 0, asyncio.Queue()

    async def has_other_owner(_endpoint, uuid, _timeout):
        nonlocal most
        running.add(uuid)
        most = max(most, len(running))
        await asyncio.sleep(0.05)
        running.remove(uuid)
        return False

    monkeypatch.setattr("covey.mesh.connections.port_owner.has_other_owner", has_other_owner)
    monkeypatch.setattr("covey.mesh.connections.reach._MAX_CONCURRENT", 3)
    with socket.create_server(("127.0.0.1", 0)) as listening:
        checks, place = ReachChecks(), Place("127.0.0.1", listening.getsockname()[1], "lo", 1)
        for number in range(10):
            checks.start(Check(place, 30.0, UUID(int=number), results.put_nowait))
        assert [await results.get() for _ in range(10)] == [None] * 10
        checks.close()
    assert most <= 3
