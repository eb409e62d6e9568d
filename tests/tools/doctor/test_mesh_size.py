"""The doctor compares the size of a mesh with the kernel's limits."""

from types import SimpleNamespace

import pytest

from covey.system.neighbours import NeighbourTable
from covey.tools.doctor.facts import HostFacts
from covey.tools.doctor.mesh_size import diagnose_size


def peers(count, *, via="beacon", hosts=10_000):
    return [
        SimpleNamespace(endpoint=f"tcp://host{number % hosts}:{number}", via=via) for number in range(count)
    ]


def remedies(mesh, *, neighbours=8192, buffer=1 << 20, files=65_536):
    host = HostFacts((), file_limit=files, neighbour_tables=(NeighbourTable("ipv4", 3, neighbours, 0),))
    return {finding.check: finding.remedy for finding in diagnose_size(mesh, host, buffer)}


def test_the_default_limits_suit_a_hundred_nodes_and_raised_ones_a_thousand():
    assert not remedies(peers(100), neighbours=1024, buffer=212_992, files=1024)
    assert not remedies(peers(1000))


@pytest.mark.parametrize(
    ("size", "limit", "check", "setting"),
    [
        (800, {"neighbours": 1024}, "neighbour table", "net.ipv4.neigh.default.gc_thresh3=8192"),
        (260, {"buffer": 212_992}, "receive buffer", "net.core.rmem_max=1048576"),
        (200, {"files": 1024}, "open files", "LimitNOFILE=65536"),
    ],
)
def test_a_limit_that_is_nearly_reached_is_reported_with_its_setting(size, limit, check, setting):
    found = remedies(peers(size), **limit)
    assert list(found) == [check]
    assert setting in found[check]


@pytest.mark.parametrize(
    "mesh", [peers(1000, via="gossip"), peers(1000, hosts=50)], ids=["routed", "few hosts"]
)
def test_only_hosts_on_the_link_fill_the_neighbour_table(mesh):
    assert not remedies(mesh, neighbours=1024)
