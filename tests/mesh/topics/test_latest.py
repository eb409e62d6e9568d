"""Subscriptions that return only the newest message of each topic."""

import asyncio
import time
from uuid import UUID

import pytest

import covey
from covey.mesh.peer import Peer
from covey.mesh.topics.latest import LatestSubscription
from covey.mesh.topics.message import TopicMessage

SENDER = Peer(UUID(int=1), "a", "tcp://10.0.0.1:1")


def message(topic, number, **fields):
    return TopicMessage(topic, b"%d" % number, SENDER, published=number, **fields)


@pytest.fixture
async def frames():
    async with LatestSubscription("", lambda _: None, lambda _: None) as subscription:
        yield subscription


async def test_only_the_newest_message_of_each_topic_is_returned(frames):
    frames.put_many([message("a", 1), message("b", 2), message("a", 3, missed=2), message("a", 4)])
    assert [(message.topic, message.data, message.missed) for message in await frames.next_many()] == [
        ("a", b"4", 2),
        ("b", b"2", 0),
    ]
    assert (frames.skipped, frames.dropped, frames.missed) == (2, 0, 0)


@pytest.mark.parametrize(("died", "expected"), [(0.0, b"online"), (1.0, b"2"), (None, b"2")])
async def test_an_older_value_replaces_only_the_last_words_of_a_predecessor(frames, died, expected):
    successor = Peer(UUID(int=2), "a", SENDER.endpoint)
    frames.put(message("status", 2, _died=died))
    frames.put(TopicMessage("status", b"online", successor, published=1, keep=True))
    assert (await anext(frames)).data == expected


async def test_topics_take_turns(frames):
    frames.put_many([message("busy", 1), message("rare", 2)])
    assert (await anext(frames)).topic == "busy"
    frames.put(message("busy", 3))
    assert (await anext(frames)).topic == "rare"
    assert (await anext(frames)).data == b"3"


async def test_a_stored_message_that_comes_late_replaces_no_newer_one(frames):
    frames.put_many([message("a", 5), message("a", 2, stored=True)])
    assert (await anext(frames)).data == b"5"


async def test_a_message_that_arrives_while_the_reader_works_is_found(frames):
    frames.put(message("a", 1))
    asyncio.get_running_loop().call_soon(frames.put, message("a", 2))
    await asyncio.sleep(0)
    assert (await anext(frames)).data == b"2"


async def test_a_reader_that_blocks_its_loop_gets_what_was_published_last(loopback):
    async with (
        covey.Node("camera", interface=loopback) as camera,
        covey.Node("detector", interface=loopback) as detector,
        detector.subscribe("cam/*", latest=True) as frames,
    ):
        await camera.publish("cam/1", 0, keep=True)
        await anext(frames)
        for number in range(1, 500):
            await camera.publish("cam/1", number, wait=True)
        time.sleep(0.01)  # noqa: ASYNC251 - as a detector does
        while (last := await anext(frames)).value != 499:
            assert last.value < 499
        assert frames.skipped > 400


async def test_an_old_large_message_waits_for_the_one_that_is_arriving():
    looks = 0

    def is_due(waiting):
        nonlocal looks
        looks += 1
        if looks == 6:  # later than a small message would arrive
            frames.put(message("a", 2))
        return waiting.sender == SENDER and looks < 6

    frames = LatestSubscription("", lambda _: None, lambda _: None, is_replacement_due=is_due, max_wait=60)
    frames.put(TopicMessage("a", bytes(1 << 20), SENDER, published=1))
    assert (await anext(frames)).data == b"2"
