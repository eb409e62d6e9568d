"""The choice among a node's addresses, in generated networks."""

from ipaddress import ip_network

from hypothesis import given
from hypothesis import strategies as st

from covey.mesh.catalog.choice import BEHIND_NAT, MeshRoute, choose, choose_given
from covey.mesh.catalog.machine import LocalAddress, Networks
from covey.mesh.catalog.wire import Details

HERE = Networks(
    (
        LocalAddress("10.0.2.15", ip_network("10.0.2.0/24"), "eth0"),
        LocalAddress("10.7.0.1", ip_network("10.7.0.0/24"), "eth1"),
        LocalAddress("fd00::1", ip_network("fd00::/64"), "eth1"),
        LocalAddress("172.17.0.1", ip_network("172.17.0.0/16"), "docker0", is_inner=True),
    )
)
NEAR, FAR = ["10.7.0.2", "fd00::2"], ["10.9.0.2", "fd09::2"]
OTHER_MACHINES = ["10.0.2.15", "172.17.0.2", "127.0.0.1"]
"""Addresses that answer here, but do not lead to the node."""


def stating(hosts, **fields):
    return Details("db1", "1", tuple(f"{host}/24" for host in hosts), **fields)


@given(st.permutations([*NEAR, *FAR, *OTHER_MACHINES]), st.data())
def test_the_nearest_working_address_of_each_family_comes_first(hosts, data):
    passing = [host for host in hosts if data.draw(st.booleans())] or hosts
    seen = data.draw(st.sampled_from([*NEAR, *FAR]))
    working = {seen, *data.draw(st.sets(st.sampled_from([*NEAR, *FAR])))}
    route = MeshRoute(seen, 5000, is_heard=True)
    choice = choose(passing, stating(hosts), route, HERE, lambda host: host in (*working, *OTHER_MACHINES))
    for family in zip(NEAR, FAR, strict=True):
        expected = [host for host in family if host in working and host in passing][:1]
        assert [host for host in choice.addresses if (":" in host) == (":" in family[0])][:1] == expected
    assert bool(choice.reason) != bool(choice.addresses)


def test_a_second_address_is_listed_only_once_it_has_answered():
    hosts, route = ["10.7.0.2", "10.0.2.5"], MeshRoute("10.7.0.2", 5000, is_heard=True)
    for verdict, expected in ((True, hosts), (False, hosts[:1]), (None, hosts[:1])):
        choice = choose(hosts, stating(hosts), route, HERE, lambda _, verdict=verdict: verdict)
        assert list(choice.addresses) == expected


def test_a_private_address_behind_nat_is_not_even_tried():
    for seen in ("10.7.0.2", "198.51.100.1"):
        assert choose(NEAR, stating(NEAR), MeshRoute(seen), HERE, lambda _: True).reason == BEHIND_NAT


def test_a_machine_in_a_cloud_is_at_the_address_that_is_forwarded_to_it():
    route = MeshRoute("198.51.100.1", 5000, is_heard=True)
    assert choose(NEAR[:1], stating(NEAR), route, HERE, lambda _: True).addresses == ("198.51.100.1",)


def test_a_link_local_address_that_a_distant_node_names_is_not_even_tried():
    tried = []
    choice = choose_given("169.254.7.7", stating(FAR, direct=True), MeshRoute(FAR[0]), tried.append)
    assert (tried, choice.addresses) == ([], ())
