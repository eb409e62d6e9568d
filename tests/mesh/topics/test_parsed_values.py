"""How a subscription with `type=` reads what was published as bytes or text."""

from dataclasses import dataclass

import pytest

from covey import NotStored

pydantic = pytest.importorskip("pydantic")


@dataclass
class Pose:
    x: int


@pytest.mark.parametrize(
    ("kind", "published", "expected"),
    [
        (Pose, ["pose", '{"x": 1}', b'{"x": 2}'], [Pose(1), Pose(2)]),
        (float, ["21.5", b"22.5"], [22.5]),
        (pydantic.RootModel[str], [b'"quoted"'], [pydantic.RootModel[str]('"quoted"')]),
    ],
)
async def test_what_a_type_does_not_accept_is_parsed(enter, kind, published, expected):
    node = await enter("a")
    async with node.subscribe("t", type=kind, own=True) as subscription:
        for value in published:
            await node.publish("t", value)
        assert [(await subscription.next(timeout=60)).value for _ in expected] == expected
        assert subscription.rejected == len(published) - len(expected)


async def test_a_deletion_is_not_read_as_empty_text(enter):
    node = await enter("a")
    async with node.subscribe("t", type=str | None, own=True) as subscription:
        await node.publish("t", "on", keep=True)
        assert (await subscription.next(timeout=60)).value == "on"
        with pytest.raises(NotStored):  # There is no keeper, but subscribers get the deletion.
            await node.clear("t", timeout=1)
        assert (await subscription.next(timeout=60)).value is None
