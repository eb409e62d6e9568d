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


@pytest.mark.parametrize(("is_dual", "expected"), [(True, {"::", "0.0.0.0"}), (False, {"::"})])
def test_only_a_dual_stack_socket_serves_ipv4(is_dual, expected):
    with socket.create_server(("::", 0), family=socket.AF_INET6, dualstack_ipv6=is_dual) as server:
        assert listening_ports.listening_addresses()[server.getsockname()[1]] == expected
