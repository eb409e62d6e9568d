from covey.transports.pgm.fair_queue import FairQueue


def drain(queue: FairQueue) -> list[int]:
    served = []
    while (number := queue.next_turn()) is not None:
        queue.remove(number)
        served.append(number)
    return served


def test_requesters_take_turns_and_a_shared_number_is_served_once() -> None:
    queue = FairQueue(100)
    for number in range(5):
        queue.add(number, "slow")
    queue.add(4, "healthy")
    queue.add(9, "healthy")
    assert drain(queue) == [0, 4, 1, 9, 2, 3]


def test_a_full_queue_has_room_again_once_it_is_served() -> None:
    queue = FairQueue(2)
    assert [queue.add(7, requester) for requester in "aabc"] == [True, False, True, False]
    assert drain(queue) == [7]
    assert queue.add(8, "c")
