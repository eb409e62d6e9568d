from uuid import uuid4

import pytest

from covey.files.destinations import Destinations, Machine
from covey.files.wire import Verdict


def add(destinations, name="pi", address="10.0.0.1", inbox_id="1", own_addresses=()):
    machine = Machine(name, address)
    machine.own_addresses = own_addresses
    machine.inbox_id = inbox_id
    uuid = uuid4()
    destinations.add(uuid, machine)
    destinations.merge_restarts(uuid)
    return machine


@pytest.mark.parametrize("inbox_id", ["1", "2"])
def test_two_machines_of_one_name_count_as_two_even_if_they_are_clones_and_one_dies(inbox_id):
    destinations = Destinations((), 1, 30)
    first = add(destinations)
    add(destinations, address="10.0.0.2", inbox_id=inbox_id).finish(Verdict("updated"), 1)
    first.heard_at = 1
    first.is_gone = True
    destinations.merge_restarts(next(iter(destinations.machines)))
    assert not destinations.is_finished
    destinations.advance(31)
    assert [result.outcome for result in destinations.results()] == ["failed", "updated"]


@pytest.mark.parametrize(("own_address", "count"), [("192.168.1.2", 1), ("192.168.1.3", 2)])
def test_clones_behind_one_nat_count_as_two_but_two_receivers_of_one_folder_as_one(own_address, count):
    destinations = Destinations((), 1, 30)
    add(destinations, own_addresses=("192.168.1.2",))
    add(destinations, own_addresses=(own_address,))
    assert len(destinations.machines) == count


@pytest.mark.parametrize("change", [{}, {"name": "pi-99"}, {"address": "10.0.0.2"}, {"inbox_id": "2"}])
@pytest.mark.parametrize("had_finished", [False, True])
def test_a_restarted_machine_counts_as_one(change, had_finished):
    destinations = Destinations((), 2, 30)
    first = add(destinations)
    if had_finished:
        first.finish(Verdict("updated"), 1)
    first.is_gone = True
    destinations.advance(1)
    add(destinations, **change).finish(Verdict("unchanged"), 2)
    assert [result.outcome for result in destinations.results()] == [
        "updated" if had_finished else "unchanged",
        "failed",
    ]


def test_expected_machines_are_awaited_and_then_reported():
    destinations = Destinations({"a", "b"}, 3, 5)
    assert not destinations.is_new(uuid4(), ["c"])
    add(destinations, "a").finish(Verdict("updated"), 1)
    destinations.advance(4)
    assert not destinations.is_finished
    destinations.advance(1)
    assert destinations.is_finished
    assert [(one.machine, one.outcome) for one in destinations.results()] == [
        ("a", "updated"),
        ("b", "failed"),
        ("", "failed"),
    ]


def test_a_receiver_that_only_others_have_seen_fails_unless_it_restarts():
    destinations = Destinations((), 1, 5)
    destinations.add_unheard(uuid4(), Machine("a", ""))
    destinations.add_unheard(uuid4(), Machine("b", ""))
    add(destinations, "a").finish(Verdict("updated"), 1)
    destinations.advance(6)
    assert [(one.machine, one.outcome) for one in destinations.results()] == [
        ("a", "updated"),
        ("b", "failed"),
    ]


def test_a_machine_that_answers_is_compared_once_with_each_other(monkeypatch):
    destinations = Destinations((), 1, 5)
    for number in range(20):
        add(destinations, f"pi{number}", f"10.0.0.{number}", str(number))
    compared = []
    monkeypatch.setattr(Machine, "is_restarted_as", lambda *pair: compared.append(pair))
    add(destinations, "last")
    assert len(compared) == 20


@pytest.mark.parametrize(
    ("names", "count", "absent"),
    [
        ((), 1, [("b", "maintenance", "new disk")]),
        ((), 2, [("b", "failed", "it is in maintenance: new disk")]),
        ((), 3, [("b", "failed", "it is in maintenance: new disk"), ("", "failed", "it was not found")]),
        (("a", "b"), 1, [("b", "failed", "it is in maintenance: new disk")]),
        (("a",), 1, []),
    ],
)
def test_a_machine_in_maintenance_fails_only_if_it_is_needed(names, count, absent):
    destinations = Destinations(names, count, 5)
    add(destinations, "a").finish(Verdict("updated"), 1)
    for name, address in (("a", "10.0.0.1"), ("b", "10.0.0.2"), ("b", "10.0.0.2")):
        destinations.set_maintenance(uuid4(), Machine(name, address), "new disk")
    assert destinations.is_finished == all(outcome != "failed" for _, outcome, _ in absent)
    assert [(one.machine, one.outcome, one.error) for one in destinations.results()[1:]] == absent


@pytest.mark.parametrize("gets_data", [True, False])
def test_a_machine_that_keeps_reporting_fails_if_it_gets_no_data(gets_data):
    destinations = Destinations((), 1, 10)
    machine = add(destinations)
    for _ in range(12):
        destinations.advance(1)
        machine.heard_at = destinations.seconds
        machine.idle = 0
        if gets_data:
            machine.unreached = 0
    assert ["MTU" in one.error for one in destinations.take_new_results()] == ([] if gets_data else [True])
    assert destinations.take_new_results() == []
