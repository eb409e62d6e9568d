"""A padded query tells a path that loses full packets from a node that is only busy."""

import asyncio
from uuid import uuid4

import pytest

from covey.discovery.relay.port_owner import loses_full_packets

TIMEOUT = 1.0
SMALL = 100


async def verdict(serve):
    """Return the verdict on a mailbox, which passes the size of each query and its writer to `serve`."""
    writers = []

    async def accept(reader, writer):
        writers.append(writer)
        serve(len(await reader.read(1000)), writer)

    async with await asyncio.start_server(accept, "127.0.0.1", 0) as server:
        try:
            port = server.sockets[0].getsockname()[1]
            return await loses_full_packets(f"tcp://127.0.0.1:{port}", uuid4(), TIMEOUT)
        finally:
            for writer in writers:
                writer.close()


@pytest.mark.parametrize(("limit", "is_lossy"), [(0, False), (SMALL, True), (2000, False)])
async def test_a_path_loses_full_packets_if_only_small_queries_are_answered(limit, is_lossy):
    def serve(size, writer):
        if size <= limit:
            writer.write(b"\x01")

    assert await verdict(serve) is is_lossy


async def test_a_node_that_pauses_its_computation_only_once_is_not_taken_for_a_lossy_path():
    waiting = []

    def serve(size, writer):
        waiting.append(writer)
        if size <= SMALL:
            for each in waiting:
                each.write(b"\x01")

    assert not await verdict(serve)
