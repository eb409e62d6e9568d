"""What is sent, and how programs without a codec of their own encode it."""

import random
from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from typing import Any, NamedTuple
from uuid import UUID, uuid4

import msgspec
import numpy
import pydantic


@dataclass
class Reading:
    """A typical small value."""

    sequence: int
    volts: float
    amperes: float
    mode: str
    is_valid: bool


class Line(pydantic.BaseModel):
    """A part of an order."""

    item: str
    count: int
    price: Decimal


class Order(pydantic.BaseModel):
    """A typical nested model."""

    id: UUID
    placed: datetime
    lines: list[Line]


class Payload(NamedTuple):
    """A kind of value. `make` gets the message's number. covey is given the values themselves."""

    make: Callable[[int], Any]
    encode: Callable[[Any], bytes] = msgspec.msgpack.Encoder().encode
    decode: Callable[[bytes], Any] = msgspec.msgpack.Decoder().decode
    prefix: str = "any/"
    """That of its topics, which tells covey's receiver the type of the values."""


def _bytes(sizes: list[int]) -> Payload:
    pool = [bytes(size) for size in sizes]
    return Payload(lambda number: pool[number % len(pool)], bytes, bytes)


def _array(shape: tuple[int, ...], dtype: str) -> Payload:
    array = numpy.zeros(shape, dtype)
    return Payload(
        lambda _: array, numpy.ndarray.tobytes, lambda data: numpy.frombuffer(data, dtype).reshape(shape)
    )


_MODES = ("idle", "discharging", "balancing")
DICT = Payload(
    lambda n: {"sequence": n, "volts": 48.2, "amperes": 3.5, "mode": _MODES[n % 3], "is_valid": True}
)
DATACLASS = Payload(
    lambda n: Reading(n, 48.2, 3.5, _MODES[n % 3], is_valid=True),
    decode=msgspec.msgpack.Decoder(Reading).decode,
    prefix="typed/",
)
_LINES = [Line(item="tea", count=count, price=Decimal("4.20")) for count in range(5)]
_ORDER = Order(id=uuid4(), placed=datetime.now(UTC), lines=_LINES)
MODEL = Payload(lambda _: _ORDER, Order.__pydantic_serializer__.to_json, Order.model_validate_json, "model/")
TYPES = {"any/": Any, DATACLASS.prefix: Reading, MODEL.prefix: Order}
"""The type of the values, by the prefix of their topics."""


class Stream(NamedTuple):
    """Published messages, sent in bursts that rotate through the topics."""

    payload: Payload
    bursts: int
    burst_length: int
    topics: int = 1
    rate: float = 0
    """Bursts per second. With 0, each begins when the previous one has arrived, so that nothing is lost."""
    keep: bool = False
    receivers: int = 1
    """Each has a host of its own, and gets all messages."""
    split: int = 0
    """The number of covey's disjoint subscriptions among which the topics are divided; 0 for the usual one."""

    @property
    def count(self) -> int:
        """The number of messages."""
        return self.bursts * self.burst_length

    def split_prefixes(self) -> list[str]:
        """Return the pattern of each subscription in `split`."""
        return [f"part-{n}-of-{self.split}/" for n in range(self.split)]

    def topic_names(self) -> list[str]:
        """Return the topics. Their first level tells covey's receiver which subscription gets them."""
        if self.split:
            prefixes = self.split_prefixes()
            return [f"{prefixes[n % self.split]}cell/{n}" for n in range(self.topics)]
        return [f"{self.payload.prefix}cell/{n}" for n in range(self.topics)]


class Calls(NamedTuple):
    """Calls of a service that returns its argument, a dict."""

    count: int
    in_flight: int
    is_map: bool = False
    """Whether one caller makes all calls. Otherwise, each call in flight has a caller: a task, or a thread."""
    receivers: int = 1
    pause: float = 0
    """Seconds between the calls of a caller."""


class Answers(NamedTuple):
    """One call that is answered with many dicts. Compare it with the case `dict`."""

    count: int
    receivers: int = 1


CASES: dict[str, Stream | Calls | Answers] = {
    "equal-bytes": Stream(_bytes([32]), 25, 2000),
    "varying-bytes": Stream(_bytes(random.Random(0).choices(range(20, 1000), k=500)), 10, 2000),
    "dict": Stream(DICT, 10, 2000),
    "dataclass": Stream(DATACLASS, 10, 2000),
    "model": Stream(MODEL, 10, 500),
    "100-topics": Stream(DICT, 10, 2000, topics=100),
    "100-topics-8": Stream(DICT, 10, 2000, topics=100, receivers=8),
    "100-topics-keep": Stream(DICT, 10, 2000, topics=100, keep=True),
    "100-topics-50Hz": Stream(DICT, 25, 100, topics=100, rate=50),
    "1-subscription": Stream(DICT, 10, 2000, topics=10, split=1),
    "2-subscriptions": Stream(DICT, 10, 2000, topics=10, split=2),
    "10-subscriptions": Stream(DICT, 10, 2000, topics=10, split=10),
    "dict-1kHz": Stream(DICT, 300, 1, rate=1000),
    "dict-100Hz": Stream(DICT, 60, 1, rate=100),
    "small-array": Stream(_array((64,), "f4"), 10, 1000),
    "16-KiB": Stream(_bytes([16 << 10]), 10, 200),
    "frame-30Hz": Stream(_array((480, 640, 3), "u1"), 15, 1, rate=30),
    "call": Calls(300, 1),
    "call-5Hz": Calls(15, 1, pause=0.2),
    "call-32": Calls(1600, 32),
    "map": Calls(1600, 16, is_map=True),
    "stream": Answers(20_000),
}
LARGE_CASES = {
    "6-MB": Stream(_array((1080, 1920, 3), "u1"), 30, 1, rate=30),
    "6-MB-4": Stream(_array((1080, 1920, 3), "u1"), 30, 1, rate=30, receivers=4),
}
"""These are meant for `--one-machine`. They exceed the size limit of NATS."""
SPLIT_PREFIXES = [
    prefix for case in CASES.values() if isinstance(case, Stream) for prefix in case.split_prefixes()
]


def shortened(case: Stream | Calls | Answers) -> Stream | Calls | Answers:
    """Return a case that is too short for a measurement, but takes the same steps."""
    if isinstance(case, Stream):
        return case._replace(bursts=2)
    return case._replace(count=max(2, case.count // 10))
