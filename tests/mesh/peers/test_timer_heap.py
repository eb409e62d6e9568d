from math import inf
from random import Random
from uuid import UUID

from covey.mesh.peers.record import PeerRecord
from covey.mesh.peers.timer_heap import TimerHeap


def test_only_the_latest_timer_of_a_record_fires_and_moved_ones_do_not_pile_up():
    random, heap = Random(1), TimerHeap()
    records = [PeerRecord(UUID(int=number), "tcp://10.0.0.1:1", 0.0) for number in range(20)]
    for _ in range(5000):
        heap.set(random.choice(records), random.choice([inf, *range(10)]))
    assert len(heap._heap) < 300
    assert heap.next_due() == min(heap.due.values())
    expected = sorted(record.uuid for record in records if heap.due.get(record, inf) <= 5)
    assert sorted(record.uuid for record in heap.pop_due(5)) == expected
    assert heap.next_due() > 5
