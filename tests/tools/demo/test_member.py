import random

from covey.tools.demo.member import Received


def received(*arrivals: tuple[str, int]) -> Received:
    made = Received()
    for sender, number in arrivals:
        made.note(sender, number)
    return made


def test_complete_ordered_delivery_leaves_nothing_missing() -> None:
    made = received(("a", 0), ("b", 0), ("a", 1))
    assert made.missing({"a": 2, "b": 1}) == {}
    assert (made.received, made.faults) == (3, 0)


def test_gaps_tails_and_silent_senders_count_as_missing() -> None:
    made = received(("a", 1), ("b", 0))
    assert made.missing({"a": 2, "b": 3, "c": 4}) == {"a": 1, "b": 2, "c": 4}


def test_a_repeated_reading_does_not_hide_a_lost_one() -> None:
    made = received(("a", 0), ("a", 0))
    assert made.missing({"a": 2}) == {"a": 1}
    assert made.faults == 1


def test_reordered_messages_are_received_and_counted_as_faults() -> None:
    numbers = list(range(50))
    random.Random(4).shuffle(numbers)
    made = received(*(("a", number) for number in numbers))
    assert made.missing({"a": 50}) == {}
    assert made.faults > 0
