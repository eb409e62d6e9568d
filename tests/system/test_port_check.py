"""Checking whether a port accepts connections."""

import socket
import sys

import pytest

from covey.system.port_check import check_port
from tests.waiting import until


async def test_a_closed_port_is_refused() -> None:
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        address = closed.getsockname()
    with pytest.raises(ConnectionRefusedError):
        await check_port(*address, 30.0)


@pytest.mark.skipif(sys.platform != "linux", reason="other systems refuse when the backlog is full")
async def test_a_port_that_does_not_answer_times_out() -> None:
    with (
        socket.create_server(("127.0.0.1", 0), backlog=0) as full,
        socket.create_connection(full.getsockname()),
    ):

        async def times_out() -> bool:
            try:
                await check_port(*full.getsockname(), 0.05)
            except TimeoutError:
                return True
            return False

        await until(times_out)
