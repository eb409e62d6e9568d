"""What probes cost, and what the programs behind offered ports notice of them."""

import asyncio
import socket
import sys
from uuid import UUID

import pytest

from covey.mesh.catalog import paths
from tests.waiting import until

NODE, OTHER = UUID(int=1), UUID(int=2)


async def test_a_node_that_keeps_changing_its_addresses_uses_up_only_its_own_budget(monkeypatch):
    tried = []

    async def connect(host, _port):
        tried.append(host)
        return True

    monkeypatch.setattr(paths, "_connect", connect)
    monkeypatch.setattr(paths, "_BUDGET", (0.0, 3.0))
    async with asyncio.TaskGroup() as tasks:
        probes = paths.Paths(tasks, lambda _node: None)
        for number in range(100):
            probes.retain(NODE)
            probes.answers(NODE, f"10.0.0.{number}", 0, [80], was_in_use=False)
            probes.repeat(at_once=True)
            for _ in range(5):
                await asyncio.sleep(0)
        await until(lambda: probes.answers(OTHER, "10.0.1.1", 0, [80], was_in_use=False))
        assert tried == ["10.0.0.0", "10.0.0.1", "10.0.0.2", "10.0.1.1"]


async def test_a_blocked_port_does_not_delay_the_others_and_is_not_tried_again(monkeypatch):
    tried = []

    async def connect(_host, port):
        tried.append(port)
        return port == 5432 or await asyncio.Event().wait()

    monkeypatch.setattr(paths, "_connect", connect)
    async with asyncio.TaskGroup() as tasks:
        probes = paths.Paths(tasks, lambda _node: None)
        await until(lambda: probes.answers(NODE, "10.0.0.1", 0, [53, 123, 5432], was_in_use=False))
        probes.repeat(at_once=True)
    assert tried == [53, 123, 5432, 5432]


@pytest.mark.skipif(sys.platform != "linux", reason="other systems complete the handshake")
async def test_a_server_does_not_notice_a_probe():
    async def goes_unnoticed():
        with socket.create_server(("127.0.0.1", 0)) as server:
            server.setblocking(False)
            assert await paths._connect(*server.getsockname())
            try:
                server.accept()[0].close()
            except BlockingIOError:
                return True
            return False

    await until(goes_unnoticed)  # The handshake is completed if this process stalls.
