"""The application's serializers and validators never run under the loop's lock."""

import itertools
from collections import UserDict, deque
from contextlib import suppress
from dataclasses import dataclass

import pytest

import covey.blocking as covey
from covey.blocking.signals import Lock
from covey.messaging.sending import BalancedSender

SECRET = covey.Secret.generate()
conversions = []
"""For each conversion, whether its thread held the lock."""


class Source(UserDict):
    def keys(self):
        conversions.append(Lock.is_any_held())
        return super().keys()


@dataclass
class Reading:
    celsius: int

    def __post_init__(self):
        conversions.append(Lock.is_any_held())
        if self.celsius < 0:
            raise ValueError("too cold")


def one():
    return Source(celsius=1)


def items(call):
    yield from call.value


@pytest.fixture(scope="module")
def node():
    options = {"secret": SECRET, "interface": "lo"}
    with (
        covey.Node("provider", **options) as provider,
        covey.Node("user", **options) as user,
        provider.serve("echo", lambda call: Source(call.value)),
        provider.serve("items", items),
    ):
        user.wait_for_service("echo", timeout=60)
        user.wait_for_service("items", timeout=60)
        yield user


def published(node, publish):
    with node.subscribe("live", own=True, type=Reading) as readings:
        publish()
        return readings.next(timeout=60).value


def kept(node):
    node.keep("kept", one())
    return node.get("kept", type=Reading, timeout=60)[0].value


PATHS = {
    "publish": lambda node: published(node, lambda: node.publish("live", one())),
    "publish_many": lambda node: published(node, lambda: node.publish_many("live", [one(), "a"], timeout=60)),
    "get": kept,
    "call": lambda node: node.call("echo", data=one(), type=Reading),
    "stream": lambda node: next(node.stream("items", [one()], type=Reading)),
    "map": lambda node: next(node.map("echo", [one()], type=Reading)).value,
    "map of a generator": lambda node: next(node.map("echo", (one() for _ in "a"), type=Reading)).value,
    "call_all": lambda node: next(node.call_all("echo", one(), type=Reading)).value,
}


@pytest.mark.parametrize("path", PATHS)
def test_values_are_converted_outside_the_lock(node, path):
    conversions.clear()
    value = PATHS[path](node)
    assert len(conversions) >= 2
    assert not any(conversions)
    assert value == Reading(1)


def test_properties_are_read_outside_the_lock(node):
    class Properties(UserDict):
        def __iter__(self):
            return watched(*self.data)

    conversions.clear()
    node.publish("t", 1, properties=Properties(a="b"))
    node.keep("t", 1, properties=Properties(a="b"))
    assert conversions == [False, False]


class Answer(Source):
    def __del__(self):
        conversions.append(Lock.is_any_held())


def fail(call):
    _local = Answer()
    raise covey.ServiceError("no")


@pytest.mark.parametrize("handler", [lambda _: Answer(), fail], ids=["answer", "exception"])
def test_a_handlers_objects_are_finalized_outside_the_lock(node, handler):
    with covey.Node(secret=SECRET, interface="lo") as provider, provider.serve("drop", handler):
        node.wait_for_service("drop", timeout=60)
        conversions.clear()
        with suppress(covey.ServiceError):
            node.call("drop", timeout=60)
    assert conversions
    assert not any(conversions)


def watched(*items):
    for item in items:
        conversions.append(Lock.is_any_held())
        yield item


def test_iterators_are_read_outside_the_lock(node):
    conversions.clear()
    node.call_all("echo", tags=watched("a")).close()
    with covey.Pull() as pull, covey.Push() as push:
        push.connect(pull.bind("tcp://127.0.0.1:*"))

        def messages():
            yield from watched(b"1", [b"2", b"3"])
            assert [pull.recv_multipart(timeout=60) for _ in range(2)] == [[b"1"], [b"2", b"3"]]
            yield b"4"

        assert push.send_many(messages=messages(), timeout=60) == 3
        assert pull.recv(timeout=60) == b"4"
    assert conversions == [False] * 3


def test_a_deque_is_sent_as_one_batch(monkeypatch):
    batches = []
    send_many = BalancedSender.send_many

    async def recording(socket, messages):
        batches.append(list(messages))
        return await send_many(socket, messages)

    with covey.Pull() as pull, covey.Push() as push:
        push.connect(pull.bind("inproc://deque"))
        monkeypatch.setattr(BalancedSender, "send_many", recording)
        assert push.send_many(deque([b"1", b"2"])) == 2
        assert push.send_many(messages=deque([b"3", b"4"])) == 2
        assert [pull.recv(timeout=60) for _ in range(4)] == [b"1", b"2", b"3", b"4"]
    assert batches == [[b"1", b"2"], [b"3", b"4"]]


def test_a_timeout_ends_an_endless_iterator():
    with covey.Push() as push, pytest.raises(TimeoutError):
        push.send_many(itertools.repeat(b""), timeout=0.01)


def test_results_have_their_original_jobs_and_their_own_errors(node):
    jobs = [one(), Source(celsius=-1), object()]
    results = {id(result.job): result for result in node.map("echo", jobs, type=Reading)}
    good, invalid, unsent = (results[id(job)] for job in jobs)
    assert (good.value, good.error) == (Reading(1), None)
    assert (invalid.value, type(invalid.error)) == (None, covey.InvalidValue)
    assert (unsent.value, type(unsent.error)) == (None, TypeError)
    assert next(node.call_all("echo", jobs[0])).job is jobs[0]


@pytest.mark.parametrize(("count", "padding"), [(300, b""), (5, bytes(600_000))], ids=["many", "large"])
def test_every_job_of_a_list_is_encoded_once(node, count, padding):
    jobs = [Source(celsius=number, padding=padding) for number in range(count)]
    results = node.map("echo", jobs, type=Reading)
    assert sorted(result.value.celsius for result in results) == list(range(count))


def test_an_invalid_item_ends_its_stream(node):
    with node.stream("items", [{"celsius": celsius} for celsius in (1, -1, 2, 3)], type=Reading) as stream:
        assert next(stream) == Reading(1)
        for _ in range(2):
            with pytest.raises(covey.InvalidValue, match="too cold"):
                next(stream)
