"""Labelled tables and arrays arrive as plain arrays with one warning, unless a value would change."""

import datetime
import importlib

import numpy
import pytest

from covey.mesh.values import tables
from covey.mesh.values.codec import decode_value, encode_value

pytestmark = [pytest.mark.needs("pandas", "polars", "xarray"), pytest.mark.xdist_group("tables")]
TIME = 1_798_707_756_078_274_001
NAN = float("nan")
DAY = datetime.datetime(2020, 1, 2)


@pytest.fixture(autouse=True)
def _no_earlier_warnings():
    tables._warned.clear()


def make(name, content, **options):
    package, kind = name.split(".")
    return getattr(importlib.import_module(package), kind)(content, **options)


@pytest.mark.parametrize("nested", [False, True])
@pytest.mark.parametrize(
    ("name", "content", "elements"),
    [
        ("pandas.DataFrame", {"a": [1, 2], "b": [0.5, NAN]}, [[1, 0.5], [2, NAN]]),
        ("pandas.DataFrame", {"a": [TIME]}, [[TIME]]),
        ("pandas.Series", {"a": 21.5, "b": NAN}, [21.5, NAN]),
        ("polars.DataFrame", {"a": [1, 2], "b": [0.5, NAN]}, [[1, 0.5], [2, NAN]]),
        ("polars.Series", [TIME], [TIME]),
        ("polars.Series", [{"a": 1, "b": 0.5}], [[1, 0.5]]),
        ("xarray.DataArray", [[1.5, NAN]], [[1.5, NAN]]),
        ("xarray.DataArray", [1.5, NAN], [1.5, NAN]),
    ],
)
def test_labels_are_lost_with_one_warning(name, content, elements, nested, caplog):
    table = make(name, content)
    for _ in range(2):
        received = decode_value(*encode_value([table] if nested else table))
        numpy.testing.assert_array_equal(received[0] if nested else received, elements)
    (warning,) = caplog.messages
    assert "without its labels" in warning
    assert "to_numpy()" in warning


@pytest.mark.parametrize(
    ("name", "content", "options"),
    [
        ("pandas.DataFrame", {"time": [TIME], "celsius": [21.5]}, {}),
        ("pandas.DataFrame", {"a": numpy.array([2**64 - 1], "u8"), "b": [-1]}, {}),
        ("pandas.Series", [1, None], {"dtype": "Int64"}),
        ("polars.DataFrame", {"time": [TIME], "celsius": [21.5]}, {}),
        ("polars.DataFrame", {"time": [DAY], "celsius": [21.5]}, {}),
        ("polars.Series", [1.5, None], {}),
        ("polars.Series", [{"time": TIME, "celsius": 21.5}], {}),
        ("polars.Series", ["text\0"], {}),
    ],
)
def test_a_table_whose_values_would_change_is_refused(name, content, options, caplog):
    with pytest.raises(TypeError, match="cannot be published"):
        encode_value(make(name, content, **options))
    assert not caplog.messages


def test_a_plain_tensor_needs_no_warning(caplog):
    class Tensor:
        def __array__(self, dtype=None, copy=None):
            return numpy.arange(3)

    assert decode_value(*encode_value(Tensor())).tolist() == [0, 1, 2]
    assert not caplog.messages


def test_the_times_in_the_dict_of_a_table_are_sent_unless_they_would_change():
    import pandas

    day = DAY.replace(tzinfo=datetime.UTC)
    table = pandas.DataFrame({"took": [pandas.Timedelta(seconds=1)]}, index=pandas.to_datetime([day]))
    kind = dict[str, dict[datetime.datetime, datetime.timedelta]]
    assert decode_value(*encode_value(table.to_dict()), kind) == {
        "took": {day: datetime.timedelta(seconds=1)}
    }
    for time in (pandas.Timestamp(TIME), pandas.Timedelta(1), pandas.NaT):
        with pytest.raises(TypeError, match="without a change"):
            encode_value([time])
