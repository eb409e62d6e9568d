from __future__ import annotations

import socket
import sys

import pytest

from covey.system import listening_ports

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux lists the listening ports")


def test_only_listening_ports_are_listed():
    with (
        socket.create_server(("127.0.0.2", 0)) as four,
        socket.create_server(("::1", port := four.getsockname()[1]), family=socket.AF_INET6),
        socket.create_connection(("127.0.0.2", port)) as client,
    ):
        found = listening_ports.listening_addresses()
        assert found[port] == {"127.0.0.2", "::1"}
        assert "127.0.0.1" not in found.get(client.getsockname()[1], ())
