"""The fast paths for sending and receiving."""

import asyncio

import numpy
import pytest

import covey as asynchronous
import covey.blocking as covey
from covey.blocking import messages


@pytest.mark.parametrize(
    ("kind", "names"),
    [
        *[
            (kind, ["send", "send_nowait", "send_multipart", "send_multipart_nowait"])
            for kind in (
                covey.Push,
                covey.Dealer,
                covey.Pair,
                covey.Pub,
                covey.XPub,
                covey.XSub,
                covey.Rep,
                covey.Scatter,
            )
        ],
        *[
            (kind, ["send_multipart", "send_multipart_nowait", "recv_multipart"])
            for kind in (covey.Router, covey.Stream, covey.Dgram)
        ],
        (covey.Radio, ["send", "send_nowait"]),
        (covey.Dish, ["recv", "recv_with_group"]),
        (covey.Server, ["send", "send_nowait", "recv_from"]),
        (covey.Pull, ["recv", "recv_multipart"]),
        (covey.Req, ["send", "recv", "recv_multipart"]),
        (covey.Rep, ["send", "recv", "recv_multipart"]),
        (covey.Node, ["publish"]),
    ],
)
def test_the_methods_that_programs_call_most_often_take_the_fast_path(kind: type, names: list[str]) -> None:
    assert {getattr(kind, name).__code__.co_filename for name in names} == {messages.__file__}


@pytest.mark.integration
@pytest.mark.parametrize("keep", [False, True])
def test_values_that_are_published_without_a_pause_arrive_in_order(loopback, keep):
    options = {"keep": True} if keep else {}
    values = [
        value
        for number in range(300)
        for value in (*[number] * 20, *["x" * number] * 20, bytes(number * 100))
    ]
    with (
        covey.Node("a", mesh="lab", interface=loopback) as publisher,
        covey.Node("b", mesh="lab", interface=loopback) as reader,
        reader.subscribe("t") as heard,
    ):
        publisher.wait_subscribed("t", timeout=60)
        assert {publisher.publish("t", value, **options) for value in values} == {1}
        with pytest.raises(TypeError):
            publisher.publish("t", object())
        assert [heard.next(timeout=60).value for _ in values] == values
        assert [message.value for message in reader.get("t")] == values[-1:] * keep
    with pytest.raises(covey.StateError):
        publisher.publish("t", b"")


@pytest.mark.integration
@pytest.mark.parametrize("keep", [None, True])
def test_a_value_that_cannot_join_a_batch_is_encoded_once(loopback, monkeypatch, keep):
    class Frame:
        conversions = 0

        def __array__(self, *_, **__):
            self.conversions += 1
            return numpy.arange(1000)

    frames = [Frame() for _ in range(10)]
    monkeypatch.setattr("covey.blocking.bursts.BurstPredictor.note_call", lambda *_: True)
    with (
        covey.Node("a", mesh="lab", interface=loopback) as publisher,
        covey.Node("b", mesh="lab", interface=loopback) as reader,
        reader.subscribe("t/") as heard,
    ):
        publisher.wait_subscribed("t/0", timeout=60)
        for number, frame in enumerate(frames):
            publisher.publish(f"t/{number}", frame, keep=keep)
        assert [heard.next(timeout=60).value.tolist() for _ in frames] == [[*range(1000)]] * len(frames)
        assert len(reader.get("t/", timeout=60)) == (len(frames) if keep else 0)
    assert {frame.conversions for frame in frames} == {1}


@pytest.mark.integration
async def test_the_end_of_a_burst_arrives_without_a_further_call(loopback):
    """The subscriber has a loop of its own, so that only the helper can send what the publisher holds."""
    async with (
        asynchronous.Node("b", mesh="lab", interface=loopback) as reader,
        reader.subscribe("t/") as heard,
    ):
        publisher = await asyncio.to_thread(covey.Node("a", mesh="lab", interface=loopback).open)
        try:
            await asyncio.to_thread(publisher.wait_subscribed, "t/0", timeout=60)
            for length in (*[20] * 6, 9, 21, 1, 200):

                def burst(length=length):
                    return {publisher.publish(f"t/{number % 3}", number) for number in range(length)}

                assert await asyncio.to_thread(burst) == {1}
                assert [(await anext(heard)).value for _ in range(length)] == [*range(length)]
        finally:
            await asyncio.to_thread(publisher.close)
