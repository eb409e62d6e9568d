from uuid import UUID

from msgspec.structs import replace

from covey.mesh.catalog.index import KEEP_LOST, MAX_LOST, InstanceIndex
from covey.mesh.catalog.instance import Instance, healthy

A, B = UUID(int=1), UUID(int=2)


def web(node, state="up", *tags, address="10.0.0.1", port=80):
    return Instance("web", "attic", address, port, state, tags, node, (address,))


def test_an_update_reports_only_the_names_that_changed():
    index, database = InstanceIndex(), Instance("db", "attic", "10.0.0.1", 5432, "up", (), A)
    assert index.update(A, [web(A), database]) == {"web", "db"}
    assert index.update(A, [web(A), database]) == set()
    assert index.update(A, [web(A, "down"), database]) == {"web"}
    assert index.update(A, []) == {"web", "db"}
    assert (index.ports(), index.has_address("10.0.0.1")) == ([], False)


def test_two_nodes_of_a_machine_give_one_instance_with_the_best_state():
    index = InstanceIndex()
    index.update(A, [web(A, "silent", "role=primary")])
    index.update(B, [web(B, "up", "role=replica")])
    assert index.named("web") == [web(B, "up", "role=replica")]
    index.update(A, [web(A, "up", "v=2")])
    assert [instance.tags for instance in index.named("web", ["v=2"])] == [("role=replica", "v=2")]


def test_silent_instances_are_used_only_if_none_is_up():
    assert healthy([web(A, "silent"), web(B), web(A, "down")]) == [web(B)]
    assert healthy([web(A, "silent"), web(B, "down"), web(B, "lost")]) == [web(A, "silent")]


def lose(index, node, instances):
    index.update(node, instances)
    index.remember_lost(node, 0.0)
    index.update(node, [])


def test_a_lost_port_stays_for_monitoring_until_it_expires_or_returns():
    index = InstanceIndex()
    lose(index, A, [web(A), web(A, port=81)])
    index.expire(KEEP_LOST - 1)
    assert (index.named("web"), len(index.named("web", lost=True))) == ([], 2)
    index.update(B, [web(B)])
    index.update(B, [])
    assert index.ports() == [replace(web(A, "lost", port=81), reason="its node vanished")]
    index.expire(KEEP_LOST)
    assert index.ports() == []


def test_lost_ports_are_bounded():
    index = InstanceIndex()
    for number in range(MAX_LOST + 10):
        lose(index, A, [web(A, port=number + 1)])
    assert len(index.ports()) == MAX_LOST


def agent(node, address, machine_id="1"):
    machine = Instance("", "attic", address, 0, "up", (), node, (address,))
    return [replace(entry, machine_id=machine_id) for entry in (machine, web(node, address=address))]


def states(index):
    return [(port.address, port.state) for port in index.ports()]


def test_a_machine_with_a_new_address_leaves_no_lost_port():
    index = InstanceIndex()
    lose(index, A, agent(A, "10.0.0.1"))
    index.update(B, agent(B, "10.0.0.2", "rebooted"))
    assert states(index) == [("10.0.0.2", "up")]
    index.update(A, agent(A, "10.0.0.3", "rebooted"))
    lose(index, B, agent(B, "10.0.0.2", "rebooted"))  # Its successor was there before the loss was noticed.
    assert states(index) == [("10.0.0.3", "up")]


def test_a_port_stays_lost_beside_that_of_a_namesake_or_of_another_device():
    for machine_id, address in (("2", "10.0.0.2"), ("1", "10.0.0.1")):
        index = InstanceIndex()
        machine, port = agent(B, address, machine_id)
        other = replace(port, address="10.0.0.2", addresses=("10.0.0.2",))
        index.update(B, [machine, other])
        lose(index, A, agent(A, "10.0.0.1"))
        index.update(B, [machine, replace(other, state="down")])
        assert states(index) == [("10.0.0.1", "lost"), ("10.0.0.2", "down")]
