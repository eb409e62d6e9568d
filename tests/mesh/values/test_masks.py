"""A model sends nothing that its JSON hides, and keeps the types of everything else."""

import collections
import dataclasses
import datetime
import decimal
import functools
import io
import itertools
import os
from collections.abc import Iterable
from typing import Annotated, Any

import msgspec
import numpy
import pytest

from covey.errors import MessageTooLarge
from covey.mesh.values.codec import decode_value, encode_value

from .test_models import round_trip

pytestmark = [pytest.mark.needs("pydantic"), pytest.mark.older_pydantic]
NOW = datetime.datetime(2026, 1, 2, tzinfo=datetime.UTC)


def sent(value):
    return decode_value(*encode_value(value))


def in_json(kind, serialize):
    import pydantic

    return Annotated[kind, pydantic.PlainSerializer(lambda value: serialize(value), when_used="json")]


def always(kind, serialize):
    import pydantic

    return Annotated[kind, pydantic.PlainSerializer(lambda value: serialize(value))]


def model(**fields):
    """Return an instance of a new model. Each argument is an annotation and a value."""
    import pydantic

    annotations = {name: (kind, ...) for name, (kind, _) in fields.items()}
    config = {"arbitrary_types_allowed": True}
    kind = pydantic.create_model("Model", __config__=config, **annotations)
    return kind(**{name: value for name, (_, value) in fields.items()})


def masked():
    return in_json(str, lambda _: "***"), "open sesame"


def test_the_other_fields_keep_their_types():
    values = {
        "raw": b"\xff\x00",
        "text": b"ab",
        "at": NOW,
        "limit": float("inf"),
        "counts": {1: b"\xfe", b"\xfd": None},
        "nothing": None,
    }
    fields = {name: (Any, value) for name, value in values.items()}
    point = msgspec.defstruct("Point", ["x"])(1)
    value = sent(
        model(password=masked(), pixels=(numpy.ndarray, numpy.ones(2, "u1")), point=(Any, point), **fields)
    )
    assert value.pop("pixels").dtype == "u1"
    assert value == {"password": "***", "point": {"x": 1}, **values}


def test_a_field_that_json_only_writes_differently_keeps_its_type():
    value = model(
        at=(in_json(datetime.datetime, datetime.datetime.timestamp), NOW),
        raw=(in_json(bytes, bytes.hex), b"\xff"),
        price=(in_json(decimal.Decimal, float), decimal.Decimal("0.10")),
    )
    assert sent(value) == {"at": NOW, "raw": b"\xff", "price": "0.10"}
    assert round_trip(value, type(value)) == value
    exact = in_json(datetime.datetime, lambda at: at.isoformat(timespec="milliseconds"))
    assert sent(model(at=(exact, NOW), count=(in_json(int, str), 2**70))) == {"at": NOW, "count": str(2**70)}
    frame = model(pixels=(in_json(numpy.ndarray, numpy.ndarray.tolist), numpy.array([1, numpy.nan], "f4")))
    assert round_trip(frame, type(frame)).pixels.dtype == "f4"
    frames = model(pixels=(list[in_json(Any, numpy.ndarray.tolist)], [frame.pixels]))
    assert sent(frames)["pixels"][0].dtype == "f4"


TIMES = [
    NOW,
    datetime.datetime(2026, 3, 1, 14, 30, 5, 123456, datetime.timezone(datetime.timedelta(hours=2))),
]


def for_display(at):
    return at.strftime("%d.%m.%Y %H:%M")


def to_the_second(at):
    return at.isoformat(" ", "seconds")


EXACT = datetime.datetime(2026, 3, 1, 14, 30, 15, 250_000)
IN_BERLIN = EXACT.replace(tzinfo=datetime.timezone(datetime.timedelta(hours=1)))


@pytest.mark.parametrize(
    ("value", "serialize"),
    [
        (EXACT, for_display),
        (EXACT, "{:%Y-%m-%d %H:%M}".format),
        (EXACT, "{:%Y-%m-%d}".format),
        (IN_BERLIN, "{:%Y-%m-%d %H:%M}".format),
        (IN_BERLIN.timetz(), "{:%H:%M:%S}".format),
        (EXACT.date(), lambda day: day.year),
        (EXACT.date(), "{:%Y-**-**}".format),
        (EXACT.date(), "{:%Y-01-01}".format),
        (EXACT.time(), "{:%H:%M}".format),
        (datetime.timedelta(1.5), lambda span: f"{span.days} days"),
        (decimal.Decimal("0.125"), "{:.2f}".format),
        (decimal.Decimal("87654.32"), lambda salary: f"{salary // 10000}0k+"),
    ],
)
@pytest.mark.parametrize("place", ["field", "list", "set", "key"])
def test_a_time_or_decimal_whose_json_may_hide_a_part_is_refused(value, serialize, place):
    kind = in_json(type(value), serialize)
    part = {
        "field": (kind, value),
        "list": (list[kind], [value]),
        "set": (set[kind], {value}),
        "key": (dict[kind, int], {value: 1}),
    }[place]
    with pytest.raises(TypeError, match=r'^Model\.part .*when_used="always".*model_dump\(\)'):
        encode_value(model(part=part))


@pytest.mark.parametrize(
    ("value", "serialize"),
    [
        (EXACT, "{:%Y-%m-%d %H:%M:%S}".format),
        (EXACT, "{:%Y-%m-%dT%H:%M:%SZ}".format),
        (EXACT, lambda at: int(at.timestamp())),
        (EXACT.replace(tzinfo=datetime.UTC), "{:%Y-%m-%d %H:%M:%S}".format),
        (IN_BERLIN, "{:%Y-%m-%d %H:%M:%S}".format),
        (IN_BERLIN, lambda at: f"{at.astimezone(datetime.UTC):%Y-%m-%d %H:%M:%S}"),
        (IN_BERLIN, to_the_second),
        (IN_BERLIN, lambda at: int(1000 * at.timestamp())),
        (EXACT.time(), "{:%H:%M:%S}".format),
        (datetime.timedelta(seconds=90.5), lambda span: span.seconds),
    ],
)
def test_a_time_that_is_read_back_to_within_a_second_is_sent_as_its_value(value, serialize, caplog):
    formatted = model(part=(in_json(type(value), serialize), value))
    assert sent(formatted) == sent({"part": value})
    assert round_trip(formatted, type(formatted)).part == value
    assert not caplog.messages


@pytest.mark.parametrize(
    "wrap",
    [
        lambda kind: (list[kind | None], [*TIMES, None]),
        lambda kind: (set[kind], {IN_BERLIN + datetime.timedelta(days) for days in range(20)}),
        lambda kind: (dict[str, kind], dict(zip("ab", TIMES, strict=True))),
        lambda kind: (dict[kind, kind], dict(zip(TIMES, TIMES, strict=True))),
        lambda kind: (list[type(inner := model(at=(kind, TIMES[1])))], [inner, inner]),
        lambda _: (in_json(Any, to_the_second), IN_BERLIN),
        lambda kind: (always(list[type(inner := model(at=(kind, TIMES[1])))], list), [inner]),
    ],
)
def test_a_formatted_time_arrives_equal_inside_a_container(wrap, caplog):
    value = model(times=wrap(in_json(datetime.datetime, to_the_second)))
    assert round_trip(value, type(value)) == value
    assert not caplog.messages


def test_formatted_keys_that_a_serializer_has_sorted_keep_their_values():
    kind = in_json(
        dict[datetime.date, int], lambda counts: {f"{day:%d.%m.}": counts[day] for day in sorted(counts)}
    )
    counts = {datetime.date(2026, 1, 2): 2, datetime.date(2026, 1, 1): 1}
    assert sent(model(counts=(kind, counts))) == {"counts": {"01.01.": 1, "02.01.": 2}}


@pytest.mark.parametrize("shape", [lambda name, at: {"name": name, "at": at}, lambda name, at: [name, at]])
@pytest.mark.parametrize("write", [datetime.datetime.isoformat, for_display])
def test_records_that_a_serializer_has_sorted_keep_their_own_times(shape, write):
    times = {"b": NOW, "a": NOW + datetime.timedelta(days=1)}
    expected = [shape(name, write(times[name])) for name in sorted(times)]
    kind = in_json(list, lambda _: expected)
    assert sent(model(events=(kind, [shape(*item) for item in times.items()]))) == {"events": expected}


@pytest.mark.parametrize("other", ["a1", "a", 5, None, {"a": 1}])
@pytest.mark.parametrize("pattern", ["%Y-%m-%d", "%d.%m."])
def test_a_mixed_list_that_a_serializer_has_reordered_is_sent_as_its_json(other, pattern, caplog):
    first = datetime.date(2026, 1, 1)
    second = datetime.date(2026, 1, 2)
    expected = [other, second.strftime(pattern), first.strftime(pattern)]
    kind = in_json(list, lambda _: expected)
    assert sent(model(items=(kind, [first, other, second]))) == {"items": expected}
    assert caplog.text.count("of a whole collection") == (pattern == "%d.%m.")


def test_a_masked_time_is_not_sent_in_the_place_of_another():
    days = [datetime.date(2026, 1, 1), datetime.date(2026, 1, 2)]
    kind = in_json(list, lambda items: ["***", items[0].isoformat()])
    assert sent(model(days=(kind, days))) == {"days": ["***", "2026-01-01"]}


@pytest.mark.parametrize(
    ("kind", "value", "shown"),
    [
        (tuple, (NOW, 1.25), ["00:00", "1.2"]),
        (list[datetime.datetime], TIMES, ["02.01.", "01.03."]),
        (dict[datetime.datetime, int], {NOW: 1}, {"02.01.": 1}),
        (dict[str, decimal.Decimal], {"total": decimal.Decimal("19.99")}, {"total": 1999}),
        (list[datetime.timedelta], [datetime.timedelta(seconds=1)], [1000.0]),
    ],
)
def test_the_serializer_of_a_collection_is_not_bypassed(kind, value, shown):
    assert sent(model(parts=(in_json(kind, lambda _: shown), value))) == {"parts": shown}


@pytest.mark.parametrize("price_type", [lambda: decimal.Decimal, lambda: in_json(decimal.Decimal, float)])
@pytest.mark.parametrize("owner", ["field", "info", "model", "root", "model in Any", "root in Any"])
def test_sorted_records_keep_their_own_amounts(owner, price_type):
    import pydantic

    class Bidder(pydantic.BaseModel):
        name: str

    class Bid(pydantic.BaseModel):
        bidder: Bidder
        price: price_type()
        at: datetime.datetime

    class Auction(pydantic.BaseModel):
        bids: list[Bid]

        @pydantic.model_serializer(when_used="json")
        def last_first(self):
            return {"bids": self.bids[::-1]}

    bids = [Bid(bidder={"name": f"no. {day}"}, price=day, at=NOW.replace(day=day)) for day in (1, 2, 3)]
    root = pydantic.RootModel[in_json(list[Bid], lambda bids: bids[::-1])](bids)
    by_info = pydantic.PlainSerializer(lambda bids, info: bids[::-1] if info.mode_is_json() else bids)
    value = {
        "field": model(bids=(in_json(list[Bid], lambda bids: bids[::-1]), bids)),
        "info": model(bids=(Annotated[list[Bid], by_info], bids)),
        "model": Auction(bids=bids),
        "root": root,
        "root in Any": model(bids=(Any, root)),
        "model in Any": model(auction=(Any, Auction(bids=bids))),
    }[owner]
    assert sent(value) == value.model_dump(mode="json")


def test_records_that_each_dump_sorts_differently_keep_their_own_amounts():
    import pydantic

    by_price = pydantic.WrapSerializer(lambda bids, write: sorted(write(bids), key=lambda bid: bid[1]))
    bids = [("low", decimal.Decimal(9)), ("high", decimal.Decimal(10))]
    value = model(bids=(Annotated[list[tuple[str, decimal.Decimal]], by_price], bids))
    assert sorted(round_trip(value, type(value)).bids) == sorted(bids)


@pytest.mark.parametrize(
    "wrap",
    [
        lambda price: price,
        lambda price: model(price=(type(price), price)),
        lambda price: model(prices=(list[type(price)], [price]), last=(type(price), price)),
        lambda price: model(price=(Any, price)),
        lambda price: model(price=(always(int, lambda _: price), 1)),
    ],
)
def test_an_amount_is_sent_with_the_unit_that_the_serializer_of_its_model_gives_it(wrap):
    import pydantic

    class Price(pydantic.BaseModel):
        amount: in_json(decimal.Decimal, float)
        unit: str

        @pydantic.model_serializer(when_used="json")
        def in_cents(self):
            return {"amount": int(self.amount * 100), "unit": "cent"}

    value = wrap(Price(amount="19.99", unit="EUR"))
    assert sent(value) == value.model_dump(mode="json")


def test_what_the_serializer_of_a_model_leaves_unchanged_keeps_its_type():
    import pydantic

    class Series(pydantic.BaseModel):
        points: list[Any]

        @pydantic.model_serializer(mode="wrap", when_used="json")
        def add_version(self, handler):
            return handler(self) | {"version": 2}

    points = [NOW, b"ab", float("inf"), {1: 2}]
    assert sent(Series(points=points)) == {"points": points, "version": 2}
    with pytest.raises(TypeError, match="asterisks"):
        encode_value(Series(points=[pydantic.SecretStr("open sesame"), b"\xff"]))


def omitting_none(base):
    import pydantic

    class Sparse(base):
        note: str | None = "none given"
        offset: float = 0  # The Python dump has an int here, and the JSON a float.

        @pydantic.model_serializer(mode="wrap", when_used="json")
        def omit_none(self, handler):
            return {name: part for name, part in handler(self).items() if part is not None}

    return Sparse


def test_records_that_only_omit_none_arrive_equal_in_a_list(caplog):
    record = omitting_none(type(model(at=(Any, NOW), limit=(float, 0))))
    value = model(records=(list[record], [record(at=NOW, limit=float("inf"), note=None)]))
    assert round_trip(value, type(value)) == value
    assert not caplog.messages


def test_a_record_that_omits_none_is_not_taken_for_its_base_class():
    record = omitting_none(type(model(level=(int, 0))))
    records = [record(level=level, note=None) for level in (1, 2)]
    value = model(records=(in_json(list[record], lambda records: records[::-1]), records))
    assert sent(value) == {"records": [{"level": 2, "offset": 0}, {"level": 1, "offset": 0}]}


SERIES = {NOW + datetime.timedelta(seconds=0.5): 1, NOW: 2, NOW + datetime.timedelta(seconds=0.7): 3}


@pytest.mark.parametrize(
    "write", [to_the_second, lambda at: f"{at:%Y-%m-%dT%H:%M:%SZ}", lambda at: int(at.timestamp())]
)
def test_keys_with_the_same_format_keep_their_entries_and_their_masks(write, caplog):
    key = in_json(datetime.datetime, write)
    value = model(counts=(dict[key, int], SERIES), codes=(dict[key, in_json(int, lambda _: "***")], SERIES))
    assert sent(value) == {"counts": SERIES, "codes": dict.fromkeys(SERIES, "***")}
    assert not caplog.messages


def test_keys_with_the_same_format_stay_as_they_are_in_embedded_json():
    import pydantic

    kind = pydantic.Json[dict[in_json(datetime.datetime, for_display), int]]
    value = model(series=(kind, msgspec.json.encode(SERIES)))
    assert msgspec.json.decode(sent(value)["series"]) == {for_display(NOW): 3}


@pytest.mark.parametrize("observer", ["validator", "serializer"])
def test_keys_whose_format_the_application_sees_are_merged_with_one_warning(observer, caplog):
    import pydantic

    observers = {
        "validator": pydantic.BeforeValidator(lambda counts: counts),
        "serializer": pydantic.WrapSerializer(lambda counts, write: write(counts), when_used="json"),
    }
    kind = Annotated[dict[in_json(datetime.datetime, for_display), int], observers[observer]]
    series = model(series=(kind, SERIES))
    assert [sent(series), sent(series)] == [{"series": {for_display(NOW): 3}}] * 2
    (warning,) = caplog.messages
    assert "series is sent with only the entries" in warning


@pytest.mark.parametrize("container", [list, tuple, set])
@pytest.mark.parametrize(
    ("shown", "warnings"),
    [([for_display(NOW)], 1), ("00:00, 14:30", 1), ([NOW.isoformat()], 0), ([], 0), ("***", 0)],
)
def test_dropped_or_joined_times_cause_a_warning_if_they_are_inexact(container, shown, warnings, caplog):
    message = sent(model(times=(in_json(container, lambda _: shown), container(TIMES))))
    assert len(message["times"]) == len(shown)
    assert caplog.text.count("of a whole collection") == warnings


def test_keys_that_the_serializer_of_a_dict_has_merged_cause_a_warning(caplog):
    kind = in_json(dict, lambda counts: {for_display(at): counts[at] for at in counts})
    assert sent(model(series=(kind, SERIES))) == {"series": {for_display(NOW): 3}}
    assert caplog.text.count("of a whole collection") == 1


def test_a_refusal_names_the_field_at_any_depth():
    import pydantic

    class Task(pydantic.BaseModel):
        end: in_json(datetime.datetime, for_display) | None = None
        steps: list[Task] = []

    with pytest.raises(TypeError, match=r"^Task\.steps\.end "):
        encode_value(Task(steps=[Task(steps=[Task(steps=[Task(end=EXACT)])])]))


@pytest.mark.parametrize(
    ("value", "serialize"),
    [
        (TIMES[1], datetime.datetime.isoformat),
        (TIMES[1], datetime.datetime.timestamp),
        (TIMES[1], lambda at: at.astimezone(datetime.UTC).isoformat()),
        (datetime.timedelta(1.5), datetime.timedelta.total_seconds),
        (decimal.Decimal("0.1"), float),
        (decimal.Decimal("0.1"), "{:.2f}".format),
    ],
)
def test_a_standard_lossless_form_causes_no_warning(value, serialize, caplog):
    assert sent(model(part=(in_json(type(value), serialize), value))) == sent({"part": value})
    assert not caplog.messages


@pytest.mark.parametrize("mask", [None, "", "***", "redacted"])
@pytest.mark.parametrize("value", [NOW, NOW.date(), datetime.timedelta(1), decimal.Decimal(1)])
def test_a_time_or_decimal_is_masked_by_json_without_a_digit(value, mask, caplog):
    kind = in_json(type(value), lambda _: mask)
    fields = {"one": (kind, value), "many": (set[kind], {value})}
    assert sent(model(**fields)) == {"one": mask, "many": [mask]}
    assert not caplog.messages


def test_a_serializer_that_always_runs_hides_a_part_of_a_time(caplog):
    assert sent(model(born=(always(datetime.datetime, lambda at: at.year), NOW))) == {"born": 2026}
    assert not caplog.messages


def test_a_time_is_sent_in_the_form_that_a_validator_may_expect(caplog):
    import pydantic

    def parse(text):
        return datetime.datetime.strptime(text, "%d.%m.%Y %H:%M")

    class ByField(pydantic.BaseModel):
        at: Annotated[in_json(datetime.datetime, for_display), pydantic.BeforeValidator(parse)]

    class ByClassSerializer(pydantic.BaseModel):
        at: Annotated[datetime.datetime, pydantic.BeforeValidator(parse)]

        @pydantic.model_serializer(when_used="json")
        def write(self):
            return {"at": for_display(self.at)}

    class ByClassValidator(pydantic.BaseModel):
        at: in_json(datetime.datetime, for_display)

        @pydantic.model_validator(mode="before")
        @classmethod
        def read(cls, fields):
            return {"at": parse(fields["at"])}

    for kind in (ByField, ByClassSerializer, ByClassValidator):
        value = kind(at="01.03.2026 14:30")
        assert sent(value) == {"at": "01.03.2026 14:30"}
        assert round_trip(value, kind) == value
    assert not caplog.messages


@pytest.mark.filterwarnings("ignore:Pydantic V1 style")
@pytest.mark.parametrize("parser", ["before", "wrap", "root_validator", "__init__"])
def test_the_raw_validator_of_a_model_counts_for_all_its_fields(parser):
    import pydantic

    def parse(fields):
        return {name: text.replace(".", "").replace(",", ".") for name, text in fields.items()}

    class German(pydantic.BaseModel):
        if parser == "before":
            read = pydantic.model_validator(mode="before")(lambda cls, fields: parse(fields))
        elif parser == "wrap":
            read = pydantic.model_validator(mode="wrap")(lambda cls, fields, handler: handler(parse(fields)))
        elif parser == "root_validator":
            read = pydantic.root_validator(pre=True)(lambda cls, fields: parse(fields))
        else:

            def __init__(self, **fields):
                super().__init__(**parse(fields))

    class Offer(German):
        price: in_json(decimal.Decimal, lambda price: str(price).replace(".", ","))

    offer = Offer(price="19,99")
    assert sent(offer) == {"price": "19,99"}
    assert round_trip(offer, Offer).price == decimal.Decimal("19.99")


def test_the_raw_validator_of_a_model_does_not_count_for_other_models():
    import pydantic

    second = in_json(datetime.datetime, to_the_second)

    class Visit(pydantic.BaseModel):
        at: second

        @pydantic.model_validator(mode="before")
        @classmethod
        def unchanged(cls, fields):
            return fields

    value = model(at=(second, TIMES[1]), visit=(Visit, Visit(at=TIMES[1])))
    assert sent(value) == {"at": TIMES[1], "visit": {"at": to_the_second(TIMES[1])}}


def test_a_formatted_time_is_sent_as_its_value_in_a_model_that_a_serializer_returns():
    visit = model(at=(in_json(datetime.datetime, to_the_second), TIMES[1]))
    assert sent(model(visit=(always(int, lambda _: visit), 1))) == {"visit": {"at": TIMES[1]}}


@pytest.mark.parametrize("is_masked", [False, True])
def test_a_new_combination_of_optional_parts_needs_no_new_analysis(is_masked):
    import pydantic

    from covey.mesh.values.serializers import serializers_of

    parts = {name: model(level=(int, 1)) for name in "abcd"} | {"at": NOW, "tags": ["a"]}
    fields = {name: (type(part) | None, None) for name, part in parts.items()}
    state = pydantic.create_model("State", **fields)
    outer = type(model(state=(state, state()), password=masked() if is_masked else (str, "")))
    encode_value(outer(state=parts, password=""))
    analyses = serializers_of.cache_info().misses
    for names in itertools.combinations(parts, 3):
        encode_value(outer(state={name: parts[name] for name in names}, password=""))
    assert serializers_of.cache_info().misses == analyses


def test_a_mask_of_a_class_applies_although_another_field_replaces_it():
    import pydantic

    class Login(pydantic.BaseModel):
        password: str

        @pydantic.model_serializer(when_used="json")
        def hide(self):
            return {"password": "***"}

    login = Login(password="open sesame")
    value = model(first=(always(Login, lambda _: "hidden"), login), second=(Any, login))
    assert sent(value) == {"first": "hidden", "second": {"password": "***"}}


def test_times_keep_their_types_in_a_model_whose_json_has_them_as_numbers():
    import pydantic

    class Shift(pydantic.BaseModel):
        model_config = {"ser_json_temporal": "milliseconds"}
        day: datetime.date
        start: datetime.time

        @pydantic.model_serializer(mode="wrap")
        def unchanged(self, handler):
            return handler(self)

    assert sent(Shift(day="2026-01-02", start="08:30")) == {"day": "2026-01-02", "start": "08:30:00"}


@pytest.mark.filterwarnings("ignore:Pydantic serializer warnings")
def test_a_serializer_that_returns_binary_data_is_not_skipped_in_a_union():
    import pydantic

    class Login(pydantic.BaseModel):
        password: always(str, lambda _: b"\xffencrypted") | int

        @pydantic.model_serializer(mode="wrap")
        def unchanged(self, handler):
            return handler(self)

    assert sent(Login(password="open sesame")) == {"password": b"\xffencrypted"}


def test_a_computed_field_is_not_computed_for_a_message():
    import pydantic

    class Series(pydantic.BaseModel):
        unit: Annotated[str, pydantic.PlainSerializer(lambda _, info: info.mode)] = ""

        @pydantic.computed_field
        def mean(self) -> float:
            raise ZeroDivisionError

    assert sent(Series()) == {"unit": "json"}


def test_a_field_of_which_json_shows_a_part_is_sent_as_that_part():
    raw = b"\xff\xfe"
    value = model(
        card=(in_json(str, lambda number: number[-2:]), "1234"),
        key=(in_json(bytes, len), raw),
        face=(in_json(numpy.ndarray, lambda pixels: pixels.shape), numpy.ones(3)),
        raw=(bytes, raw),
    )
    assert sent(value) == {"card": "34", "key": 2, "face": [3], "raw": raw}


@pytest.mark.parametrize(
    "wrap",
    [
        lambda login: [login],
        lambda login: model(inner=(Any, {"a": (login,)})),
        lambda login: model(inner=(Any, collections.deque([login]))),
        lambda login: model(inner=(Any, collections.UserList([login]))),
        lambda login: model(inner=(Any, dataclasses.make_dataclass("Plain", ["login"])(login))),
        lambda login: model(inner=(Any, msgspec.defstruct("Struct", ["login"])(login))),
        lambda login: model(inner=(Any, iter([login]))),
        lambda login: model(inner=(Iterable[type(login)], [login])),
        lambda login: model(inner=(Iterable[Iterable[Any]], [[login]])),
    ],
)
def test_a_mask_applies_wherever_its_model_is(wrap):
    text = repr(sent(wrap(model(password=masked(), raw=(bytes, b"\xff")))))
    assert "{'password': '***', 'raw': b'\\xff'}" in text


@pytest.mark.filterwarnings("ignore:`json_encoders` is deprecated")
def test_a_model_may_hide_fields_with_its_own_methods():
    import pydantic

    from .generated_models import VERSION

    class Login(pydantic.BaseModel, alias_generator=str.upper):
        at: datetime.datetime
        password: str

    class Dropping(Login):
        @pydantic.model_serializer(mode="wrap", when_used="json")
        def drop(self, handler):
            return {"at": handler(self)["at"]}

    class Overriding(Login):
        def model_dump_json(self, **options):
            return super().model_dump_json(exclude={"password"}, **options)

    class Encoding(Login):
        model_config = pydantic.ConfigDict(json_encoders={str: lambda _: "***"})

    class ByAlias(Login):
        model_config = pydantic.ConfigDict(serialize_by_alias=True)

        @pydantic.model_serializer(mode="wrap")
        def drop(self, handler):
            return {key: part for key, part in handler(self).items() if key != "PASSWORD"}

    fields = {"AT": NOW, "PASSWORD": "open sesame"}
    assert sent(Dropping(**fields)) == sent(Overriding(**fields)) == {"at": NOW}
    assert sent(Encoding(**fields)) == {"at": NOW, "password": "***"}
    if VERSION >= (2, 11):
        assert "sesame" not in repr(sent(ByAlias(**fields)))


def test_a_model_whose_json_cannot_be_written_is_refused_only_if_it_may_hide_something():
    import pydantic

    read = pydantic.PlainSerializer(lambda file: file.read())
    assert sent(model(file=(Annotated[Any, read], io.BytesIO(b"\xff")))) == {"file": b"\xff"}
    packed = Annotated[int, pydantic.PlainSerializer(lambda number, info: bytes([number]))], 255
    assert sent(model(packed=packed)) == {"packed": b"\xff"}
    assert sent(model(packed=packed, password=masked())) == {"packed": b"\xff", "password": "***"}
    assert sent(model(packed=(list[packed[0]], [255]), password=masked()))["packed"] == [b"\xff"]
    assert sent(model(packed=(packed[0] | list[int], 255), password=masked()))["packed"] == b"\xff"
    login = model(packed=packed, password=masked())
    assert sent(model(login=(type(login), login))) == {"login": {"packed": b"\xff", "password": "***"}}
    inner = (Any, model(packed=packed))
    assert sent(model(inner=inner)) == {"inner": {"packed": b"\xff"}}
    with pytest.raises(TypeError, match="may hide"):
        encode_value(model(inner=(Any, model(packed=packed, password=masked()))))


def test_a_serializer_that_reads_a_file_sends_its_content():
    import pydantic

    readable = Annotated[Any, pydantic.PlainSerializer(lambda file: file.read())]
    upload = model(file=(readable, io.BytesIO(b"\xff")), options=(dict, {}))
    assert sent(model(upload=(type(upload), upload))) == {"upload": {"file": b"\xff", "options": {}}}
    value = model(files=(list[readable], [io.BytesIO(b"ab")]), password=masked())
    assert sent(value) == {"files": [b"ab"], "password": "***"}

    reader, writer = os.pipe()
    os.close(writer)
    with open(reader, "rb") as pipe, pytest.raises(TypeError, match="read twice"):
        encode_value(model(files=(list[readable], [pipe]), password=masked()))


def test_a_serializer_runs_once_if_its_result_can_hide_nothing():
    import pydantic

    numbers = itertools.count()
    numbered = Annotated[Any, pydantic.PlainSerializer(lambda _: {"count": next(numbers)})], None
    assert sent(model(number=numbered, options=(dict, {})))["number"] == {"count": 0}
    assert sent(model(number=numbered, password=masked()))["number"] == {"count": 1}
    inner = model(number=(Annotated[int, pydantic.PlainSerializer(lambda _: next(numbers))], 0))
    assert sent(model(inner=(type(inner), inner))) == {"inner": {"number": 2}}


def test_a_model_that_a_serializer_returns_is_masked_beside_binary_data():
    import pydantic

    from .generated_models import Login

    login = Annotated[str, pydantic.PlainSerializer(lambda text: Login(password=text))], "open sesame"
    packed = Annotated[int, pydantic.PlainSerializer(lambda number: bytes([number]))], 255
    assert sent(model(login=login, packed=packed)) == {"login": {"password": "***"}, "packed": b"\xff"}


@pytest.mark.filterwarnings("ignore:Pydantic serializer warnings")
def test_a_model_that_a_serializer_returns_is_masked_even_if_its_dump_is_text():
    import pydantic

    kind = pydantic.RootModel[masked()[0]]

    def build(text):
        return kind(text)

    def annotated(text) -> kind:
        return build(text)

    def wrongly_annotated(text) -> str:
        return build(text)

    def by_helper(text):
        return build(text)

    for serialize in (build, annotated, wrongly_annotated, by_helper):
        field = Annotated[str, pydantic.PlainSerializer(serialize)]
        login = model(password=(field, "open sesame"))
        assert sent(login) == {"password": "***"}
        returned = Annotated[Any, pydantic.PlainSerializer(lambda text: type(login)(password=text))]  # noqa: B023
        for outer in [
            (type(login), login),
            (type(login) | int, login),
            (Any, login),
            (returned, "open sesame"),
        ]:
            assert sent(model(login=outer)) == {"login": {"password": "***"}}


def test_a_model_that_a_serializer_returns_may_have_binary_data():
    import pydantic

    def holder(result):
        return model(part=(Annotated[int, pydantic.PlainSerializer(lambda _: result)], 1))

    assert sent(holder(model(raw=(bytes, b"\xff")))) == {"part": {"raw": b"\xff"}}
    login = model(raw=(bytes, b"\xff"), password=masked())
    assert sent(holder(login)) == {"part": {"raw": b"\xff", "password": "***"}}


def test_every_serializer_is_checked_against_the_json_if_its_results_cannot_be_watched(monkeypatch):
    import pydantic

    from covey.mesh.values import serializers

    from .generated_models import to_token

    assert serializers.can_watch()
    monkeypatch.setattr(serializers, "_watched_serializer", lambda _: None)
    monkeypatch.setattr("covey.mesh.values.model_dumps.can_watch", serializers.can_watch.__wrapped__)
    token = Annotated[str, pydantic.PlainSerializer(to_token)], "open sesame"
    assert sent(model(token=token, at=(datetime.datetime, NOW))) == {"token": "***", "at": NOW}


def test_a_field_that_is_shown_only_for_round_trips_is_hidden():
    import pydantic

    from .generated_models import is_round_trip

    reveal = pydantic.PlainSerializer(lambda text, info: text if is_round_trip(info) else "***")
    assert sent(model(password=(Annotated[str, reveal], "open sesame"))) == {"password": "***"}
    mode = Annotated[str, pydantic.PlainSerializer(lambda _, info: info.mode)], "a"
    assert sent(model(mode=mode, text=(pydantic.Json[list[int]], "[1]"))) == {"mode": "json", "text": "[1]"}


def test_a_method_that_hides_a_field_leaves_the_names_and_types_of_the_others():
    import pydantic

    class Login(pydantic.BaseModel, alias_generator=str.upper, arbitrary_types_allowed=True):
        at: datetime.datetime
        face: numpy.ndarray
        password: str

        def model_dump_json(self):
            return super().model_dump_json(by_alias=True, exclude={"password"})

    value = sent(Login(AT=NOW, FACE=numpy.ones(2, "u1"), PASSWORD="open sesame"))
    assert value.pop("face").dtype == "u1"
    assert value == {"at": NOW}


def test_a_serializer_may_ask_for_the_mode_in_any_way():
    import pydantic

    def hide(info):
        return "***" if info.mode_is_json() else "open sesame"

    for serialize in (
        lambda _, info: hide(info),
        lambda _, info: next(hide(info) for _ in "a"),
        functools.partial(lambda _, _text, info: hide(info), None),
    ):
        field = Annotated[str, pydantic.PlainSerializer(serialize, return_type=str)]
        assert sent(model(password=(field, "open sesame"))) == {"password": "***"}


def test_a_model_may_omit_its_empty_fields():
    import pydantic

    class Named(pydantic.BaseModel):
        name: str

    class Note(Named):
        text: str | None = None

        @pydantic.model_serializer(mode="wrap")
        def omit_none(self, handler):
            return {key: part for key, part in handler(self).items() if part is not None}

    assert sent(Note(name="a")) == {"name": "a"}
    assert sent(model(note=(Note, Note(name="a")))) == {"note": {"name": "a"}}


def test_a_serializer_may_read_an_iterator():
    import pydantic

    total = Annotated[Any, pydantic.PlainSerializer(lambda numbers: sum(numbers))]
    assert sent(model(total=(total, iter([1, 2])))) == {"total": 3}


@pytest.mark.parametrize(
    "field",
    [
        lambda: (Iterable[int], itertools.count()),
        lambda: (Iterable[bytes], itertools.repeat(b"\xff")),
        lambda: (Any, [itertools.repeat({"a": [1]})]),
        lambda: (Iterable[Iterable[int]], (itertools.count() for _ in itertools.count())),
        lambda: (Any, collections.UserList([itertools.count()])),
        lambda: (Any, range(10**15)),
        lambda: (always(int, itertools.count), 1),
    ],
)
def test_an_endless_field_is_refused_at_the_size_limit(monkeypatch, field):
    monkeypatch.setattr("covey.mesh.values.iterators.MAX_FRAME_SIZE", 10_000)
    with pytest.raises(MessageTooLarge):
        encode_value(model(items=field()))
