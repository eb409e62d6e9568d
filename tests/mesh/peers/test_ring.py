from uuid import UUID

from hypothesis import given
from hypothesis import strategies as st

from covey.mesh.peers.record import PeerRecord, PeerState
from covey.mesh.peers.ring import Ring


def ring_of(own, numbers):
    ring = Ring(UUID(int=own))
    for number in numbers:
        record = PeerRecord(UUID(int=number), "tcp://10.0.0.1:1", 0.0)
        record.state = PeerState.ALIVE
        ring.add(record)
    ring.update()
    return ring


def neighbours(ring):
    return sorted(record.uuid.int for record in ring.neighbours)


def test_the_ring_wraps_around():
    assert neighbours(ring_of(1, range(2, 10))) == [2, 3, 8, 9]
    assert neighbours(ring_of(10, range(1, 10))) == [1, 2, 8, 9]


def test_two_nodes_step_in_for_a_suspect_neighbour():
    ring = ring_of(0, range(1, 20))
    ring.members[0].state = PeerState.EVASIVE
    assert [record.uuid.int for record in ring.update()] == [3, 4]


def test_a_newcomer_does_not_displace_a_neighbour_that_is_being_pinged():
    ring = ring_of(0, range(10, 20))
    ring.members[1].silence.pings = 3
    ring.add(PeerRecord(UUID(int=5), "tcp://10.0.0.1:1", 0.0))
    ring.update()
    assert neighbours(ring) == [5, 10, 11, 18, 19]


@given(st.sets(st.integers(0, 2**128 - 1), min_size=2, max_size=9))
def test_neighbourhood_is_mutual(numbers):
    seen = {own: neighbours(ring_of(own, numbers - {own})) for own in numbers}
    for own, others in seen.items():
        assert len(others) == min(4, len(numbers) - 1)
        assert all(own in seen[other] for other in others)
