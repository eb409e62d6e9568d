"""pydantic reads the fields of an object as they are sent, and not as its constructor takes them."""

import dataclasses
from typing import Annotated, Literal

import pytest

from covey.errors import InvalidValue
from covey.mesh.values.codec import decode_value, encode_value

from .test_models import containers, round_trip

pytestmark = [pytest.mark.needs("pydantic"), pytest.mark.older_pydantic]


@pytest.mark.parametrize("slots", [False, True])
@pytest.mark.parametrize("extra", ["ignore", "forbid"])
def test_fields_that_the_constructor_does_not_take_are_restored(extra, slots):
    import pydantic

    @pydantic.dataclasses.dataclass(config={"extra": extra}, slots=slots)
    class Job:
        side: int
        area: int = dataclasses.field(init=False)
        attempts: pydantic.NonNegativeInt = dataclasses.field(init=False, default=0)

        def __post_init__(self):
            self.area = self.side**2

    @pydantic.dataclasses.dataclass
    class Batch:
        job: Job

    job = Job(3)
    job.attempts = 2
    sent = {"side": 3, "area": 9, "attempts": 2}
    # pydantic's JSON omits a field that has no default.
    assert decode_value(*encode_value(job)) == {"side": 3, "attempts": 2}
    assert round_trip(Batch(job), Batch) == Batch(job)
    for kind, wrap in containers(Job):
        assert round_trip(wrap(job), kind) == wrap(job)
        assert round_trip(wrap(sent | {"area": 1}), kind) == wrap(job)
        with pytest.raises(InvalidValue):
            round_trip(wrap(sent | {"attempts": -1}), kind)


def test_every_version_of_pydantic_sends_names_and_reads_aliases_too():
    import pydantic

    config = {"alias_generator": str.upper}

    @pydantic.dataclasses.dataclass(config=config)
    class Start:
        type: Literal["start"]

    class Stop(pydantic.BaseModel):
        model_config = config
        type: Literal["stop"]

    class Plan(pydantic.BaseModel):
        model_config = config
        default: list[Annotated[Start | Stop, pydantic.Field(discriminator="type")]]

    names = {"default": [{"type": "start"}, {"type": "stop"}]}
    aliases = {"DEFAULT": [{"TYPE": "start"}, {"TYPE": "stop"}]}
    plan = Plan(**aliases)
    assert decode_value(*encode_value(plan)) == names
    for kind, wrap in containers(Plan):
        assert round_trip(wrap(names), kind) == round_trip(wrap(aliases), kind) == wrap(plan)


def test_a_model_whose_schema_is_built_on_first_use_is_restored():
    import pydantic

    class Gain(pydantic.BaseModel, defer_build=True):
        gain: int

    for kind, wrap in containers(Gain):
        assert round_trip(wrap({"gain": 2}), kind) == wrap(Gain(gain=2))


def test_a_model_with_its_own_constructor_gets_the_aliases_that_it_needs():
    import pydantic

    class Limits(pydantic.BaseModel, alias_generator=str.upper):
        speed: int = 0

    class Settings(pydantic.BaseModel, alias_generator=str.upper):
        limits: Limits | None = None

        def __init__(self, **fields):
            super().__init__(**fields)

    settings = Settings(LIMITS=Limits(SPEED=3))
    assert round_trip(settings, Settings) == settings
