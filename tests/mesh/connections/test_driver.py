"""Whether newly found nodes accept connections."""

import asyncio
import socket
from functools import partial
from uuid import UUID

from covey.discovery.sighting import Place
from tests.waiting import until


async def test_many_nodes_are_checked_and_each_result_is_reported(enter) -> None:
    driver, found = (await enter("a"))._running.connections, {}
    with socket.create_server(("127.0.0.1", 0), backlog=512) as listening, socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        for number in range(200):
            port = (closed, listening)[number % 2].getsockname()[1]
            driver.check_port(
                Place("127.0.0.1", port, "lo", 1), 30.0, None, partial(found.__setitem__, number)
            )
        await until(lambda: len(found) == 200)
    assert [type(found[number]) for number in range(200)] == [ConnectionRefusedError, type(None)] * 100


async def test_questions_for_the_owner_count_against_the_limit(enter, monkeypatch) -> None:
    running, most, results = set(), 0, asyncio.Queue()

    async def has_other_owner(_endpoint, uuid, _timeout):
        nonlocal most
        running.add(uuid)
        most = max(most, len(running))
        await asyncio.sleep(0.05)
        running.remove(uuid)
        return False

    monkeypatch.setattr("covey.discovery.relay.port_owner.has_other_owner", has_other_owner)
    monkeypatch.setattr("covey.mesh.connections.driver._MAX_PORT_CHECKS", 3)
    driver = (await enter("a"))._running.connections
    with socket.create_server(("127.0.0.1", 0)) as listening:
        place = Place("127.0.0.1", listening.getsockname()[1], "lo", 1)
        for number in range(10):
            driver.check_port(place, 30.0, UUID(int=number), results.put_nowait)
        assert [await results.get() for _ in range(10)] == [None] * 10
    assert most <= 3


async def test_no_check_starts_once_the_node_is_stopping(enter) -> None:
    driver = (await enter("a"))._running.connections
    driver.stop()
    before = asyncio.all_tasks()
    with socket.create_server(("127.0.0.1", 0)) as listening:
        place = Place("127.0.0.1", listening.getsockname()[1], "lo", 1)
        driver.check_port(place, 30.0, None, lambda _failure: None)
        assert asyncio.all_tasks() == before
