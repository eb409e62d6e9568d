"""Models, protobuf messages and `type=` work on every path between real nodes, in both APIs."""

import dataclasses
import itertools

import pytest

import covey.blocking
from tests.blocking.both import on_asyncio, on_blocking
from tests.mesh.values.test_models import protobuf_message, pydantic_dataclass, pydantic_model
from tests.recording.messages import message, write

pytestmark = pytest.mark.needs("pydantic", "google.protobuf")
both_apis = pytest.mark.parametrize("run", [on_asyncio, on_blocking])


@dataclasses.dataclass
class Asserting:
    gain: int

    def __post_init__(self):
        assert self.gain > 0


def samples():
    """Return for each kind of type a value, its JSON form, and an invalid JSON form."""
    return [
        pydantic_model(),
        pydantic_dataclass(),
        protobuf_message(),
        (Asserting(2), {"gain": 2}, {"gain": -5}),
    ]


async def topics(covey, options):
    async with covey.Node("a", **options) as a, covey.Node("b", **options) as b:
        for number, (value, plain, invalid) in enumerate(samples()):
            topic, kind = f"gain/{number}", type(value)
            async with b.subscribe(topic, type=kind) as typed, b.subscribe(topic) as untyped:
                await a.wait_subscribed(topic, timeout=60)
                await a.publish_many(topic, [value, invalid, plain])
                await a.publish(topic, value, keep=True)
                assert [(await anext(typed)).value for _ in range(3)] == [value] * 3
                assert typed.rejected == 1
                assert (await anext(untyped)).value_as(kind) == value
            await a.keep(f"{topic}/invalid", invalid)
            assert [one.value for one in await b.get(topic, type=kind, timeout=60)] == [value]


async def services(covey, options):
    def echo(call):
        return call.value

    def echo_each(call):
        yield from call.value

    async with (
        covey.Node("a", **options) as a,
        covey.Node("b", **options) as b,
        a.serve("echo", echo),
        a.serve("each", echo_each),
    ):
        await b.wait_for_service("echo", timeout=60)
        await b.wait_for_service("each", timeout=60)
        for number, (value, plain, invalid) in enumerate(samples()):
            kind = type(value)
            async with a.serve(f"check{number}", lambda call, kind=kind: call.value_as(kind)):
                await b.wait_for_service(f"check{number}", timeout=60)
                assert await b.call(f"check{number}", value, type=kind) == value
                with pytest.raises(covey.ServiceError):
                    await b.call(f"check{number}", invalid)

            with pytest.raises((covey.InvalidValue, AssertionError)):
                await b.call("echo", invalid, type=kind)
            async with b.stream("each", [value, plain, invalid], type=kind) as items:
                assert [await anext(items), await anext(items)] == [value, value]
                with pytest.raises((covey.InvalidValue, AssertionError)):
                    await anext(items)

            for request, expected in [(value, value), (invalid, None)]:
                for results in (
                    b.map("echo", [request], type=kind),
                    b.call_all("echo", request, type=kind),
                ):
                    async with results:
                        result = await anext(results)
                    assert (result.job, result.value) == (request, expected)
                    assert (result.error is None) == (request is value)


async def impossible_types(covey, options):
    async with covey.Node(**options) as node:
        methods = [node.subscribe, node.get, node.call, node.stream, node.call_all]
        for method, kind in itertools.product(methods, [complex, list[range], "Gain"]):
            with pytest.raises(TypeError, match=r"no message can|not supported"):
                await method("nothing", type=kind)
        with pytest.raises(TypeError, match="no message can"):
            node.map("nothing", [], type=complex)


@both_apis
@pytest.mark.parametrize("scenario", [topics, services, impossible_types])
def test_types_work_on_every_path(run, scenario):
    run(scenario, {"secret": covey.blocking.Secret.generate(), "interface": "lo"})


def test_a_recording_restores_them(tmp_path):
    values = [value for value, _, _ in samples()]
    path = write(tmp_path / "run.mcap", [message("gain", value, at) for at, value in enumerate(values)])
    recorded = zip(covey.open_recording(path), values, strict=True)
    assert [one.value_as(type(value)) for one, value in recorded] == values
