"""A node's ZRE identity, and validation of other nodes' identities."""

from uuid import UUID

import pytest

from covey.mesh.medium import ClusterEndpoints
from covey.mesh.zre.identity import Claims, OwnNode, is_link_local, is_valid_endpoint


def test_endpoints_are_those_that_the_peer_can_reach() -> None:
    routes = {"10.0.0.9": "10.0.0.1", "fe80::9": "fe80::1"}
    own = OwnNode(UUID(int=7), "n", "lab", 7000, lambda host: routes[host], 7001, {"X": "y"})
    assert own.routing_id == b"\x01" + bytes(15) + b"\x07"
    assert own.endpoint_towards("tcp://10.0.0.9:1") == "tcp://10.0.0.1:7000"
    assert own.endpoint_towards("tcp://[fe80::9]:1") == "tcp://[fe80::1]:7000"
    assert own.headers_towards("tcp://10.0.0.9:1") == {
        "X": "y",
        "X-COVEY-MESH": "lab",
        "X-COVEY-TOPICS": "tcp://10.0.0.1:7001",
    }


def test_a_node_may_publish_nothing() -> None:
    own = OwnNode(UUID(int=7), "n", "lab", 7000, lambda host: host)
    assert "X-COVEY-TOPICS" not in own.headers_towards("tcp://10.0.0.9:1")


def test_only_cluster_peers_get_the_cluster_endpoints() -> None:
    cluster = ClusterEndpoints("tipc://{65, 1}@1.1.1", "tipc://{66, 1}@1.1.1")
    own = OwnNode(UUID(int=1), "n", "lab", 7000, lambda _host: "10.0.0.1", 7001, cluster=cluster)
    assert own.endpoint_towards("tipc://{65, 2}@1.1.2") == cluster.mailbox
    assert own.headers_towards("tipc://{65, 2}@1.1.2")["X-COVEY-TOPICS"] == cluster.topics
    assert own.endpoint_towards("tcp://10.0.0.9:1") == "tcp://10.0.0.1:7000"
    assert own.headers_towards("tcp://10.0.0.9:1")["X-COVEY-TOPICS"] == "tcp://10.0.0.1:7001"


def test_the_first_key_owns_the_uuid() -> None:
    claims = Claims(10)
    assert claims.claim(UUID(int=1), b"a")
    assert claims.claim(UUID(int=1), b"a")
    assert not claims.claim(UUID(int=1), b"b")
    assert claims.get(UUID(int=1)) == b"a"
    assert claims.get(UUID(int=2)) is None


def test_a_flood_of_claims_evicts_the_least_recently_used() -> None:
    claims = Claims(100)
    for number in range(1000):
        claims.claim(UUID(int=number), b"k")
        claims.claim(UUID(int=0), b"first")
    assert len(claims) == 100
    assert claims.get(UUID(int=0)) is not None
    assert claims.get(UUID(int=5)) is None


@pytest.mark.parametrize(
    "endpoint", ["tcp://10.0.0.1:1", "tcp://[fe80::1%eth0]:65535", "tcp://host.local:80"]
)
def test_tcp_endpoints_with_host_and_port_are_valid(endpoint: str) -> None:
    assert is_valid_endpoint(endpoint)


@pytest.mark.parametrize("endpoint", ["tipc://{1073741825, 7}@1.1.2", "tipc://<1.1.2:77>"])
def test_tipc_services_and_sockets_are_valid(endpoint: str) -> None:
    assert is_valid_endpoint(endpoint)


@pytest.mark.parametrize(
    "endpoint",
    [
        "",
        "tipc://<*>",
        "tipc://{1073741825, 1, 7}",
        "tcp://",
        "tcp://10.0.0.1",
        "tcp://10.0.0.1:0",
        "tcp://10.0.0.1:65536",
        "tcp://*:80",
        "tcp://10.0.0.1:0;10.0.0.2:80",
        "ipc:///run/x",
        "inproc://x",
        "udp://10.0.0.1:80",
        "tcp://\x00:80",
    ],
)
def test_other_endpoints_are_invalid(endpoint: str) -> None:
    assert not is_valid_endpoint(endpoint)


@pytest.mark.parametrize(
    ("endpoint", "expected"),
    [
        ("tcp://[fe80::1%eth0]:5", True),
        ("tcp://[FE80::1]:5", True),
        ("tcp://[fd00::1]:5", False),
        ("tcp://10.0.0.1:5", False),
    ],
)
def test_link_local_endpoints_are_recognized(endpoint: str, expected: bool) -> None:
    assert is_link_local(endpoint) is expected
