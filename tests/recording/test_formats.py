import json

import numpy
import pytest
from hypothesis import given
from hypothesis import strategies as st

from covey.mesh.values.codec import Encoding, encode_value
from covey.recording.formats import RAW, pack, schema_of, unpack

leaves = st.none() | st.booleans() | st.integers(-(2**63), 2**64 - 1) | st.floats() | st.text() | st.binary()
values = st.recursive(
    leaves,
    lambda inner: st.lists(inner) | st.dictionaries(st.text() | st.integers(0, 9), inner),
    max_leaves=9,
)


@pytest.mark.integration
@given(values)
def test_every_value_is_played_with_its_original_bytes(value: object) -> None:
    encoding, data = encode_value(value)
    form, content = pack(encoding, data)
    assert unpack(form, encoding, content) == data
    if form != RAW:
        assert isinstance(json.loads(content), dict)


@given(st.sampled_from(Encoding), st.binary())
def test_every_message_is_played_with_its_original_bytes(encoding: Encoding, data: bytes) -> None:
    form, content = pack(encoding, data)
    assert unpack(form, encoding, content) == data
    schema_of(form, encoding, content)


@pytest.mark.parametrize(
    ("value", "shown"),
    [
        ({"x": 1.5}, {"x": 1.5}),
        (21, {"value": 21}),
        ("<b>\x1b", {"value": "<b>\x1b"}),
        ([1, 2], {"value": [1, 2]}),
    ],
)
def test_values_are_json_objects(value: object, shown: object) -> None:
    assert json.loads(pack(*encode_value(value))[1]) == shown


def test_schemas_describe_what_foxglove_shows() -> None:
    value = {"x": 1, "name": "a", "on": True, "at": {"y": [1.5]}, "none": None, "nested": [[1]]}
    encoding, data = encode_value(value)
    form, content = pack(encoding, data)
    assert json.loads(schema_of(form, encoding, content)) == {
        "type": "object",
        "properties": {
            "x": {"type": "number"},
            "name": {"type": "string"},
            "on": {"type": "boolean"},
            "at": {"type": "object", "properties": {"y": {"type": "array", "items": {"type": "number"}}}},
        },
    }


def test_arrays_have_a_schema_too() -> None:
    encoding, data = encode_value({"pixels": numpy.zeros((2, 2), "uint8")})
    form, content = pack(encoding, data)
    assert (form, content) == (RAW, data)
    assert json.loads(schema_of(form, encoding, content))["properties"]["pixels"]["type"] == "array"
