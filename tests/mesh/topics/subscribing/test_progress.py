"""Packing the streams of a departed publisher changes nothing that its return or a keeper's copy depends on."""

import random
from types import SimpleNamespace

import pytest

from covey.mesh.topics.subscribing.progress import Progress
from covey.mesh.topics.subscribing.state import StreamState


def generated(seed, subscriptions):
    rng, progress = random.Random(seed), Progress()
    for subscription in rng.sample(subscriptions, 15):
        stream = progress.stream(subscription)
        stream.state = rng.choice([*StreamState])
        stream.is_complete = rng.random() < 0.5
        stream.reader.position = rng.getrandbits(63)
        stream.reader.has_numbers = rng.random() < 0.5
        stream.reader.numbers = {"topic": 7} if rng.random() < 0.2 else {}
    return progress


def describe(progress):
    return {
        key: (
            one.state,
            one.is_complete,
            one.needs_kept,
            one.reader.position,
            one.reader.has_numbers,
            one.reader.numbers,
        )
        for key, one in progress.streams.items()
    }


@pytest.mark.parametrize("keeps_details", [False, True])
@pytest.mark.parametrize("seed", range(5))
def test_a_packed_progress_equals_an_unpacked_one(seed, keeps_details):
    subscriptions = [SimpleNamespace(id=number) for number in range(20)]
    packed, control = generated(seed, subscriptions), generated(seed, subscriptions)
    packed.pack(subscriptions, keeps_details=True)
    packed.pack(subscriptions, keeps_details=keeps_details)
    if not keeps_details:
        control.stop_counting()
    assert set(packed.streams) == {key for key, one in control.streams.items() if one.reader.numbers}
    for one in subscriptions:
        assert (packed.state(one), packed.position(one)) == (control.state(one), control.position(one))
    packed.rejoin(subscriptions)
    control.rejoin(subscriptions)
    assert describe(packed) == describe(control)
