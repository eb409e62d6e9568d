"""Tables and quantities are refused, because a plain array lacks their labels and units."""

import datetime
import importlib

import numpy
import pytest

from covey.mesh.values.codec import decode_value, encode_value

pytestmark = [pytest.mark.needs("pandas", "polars", "xarray"), pytest.mark.xdist_group("tables")]
TIME = 1_798_707_756_078_274_001
DAY = datetime.datetime(2020, 1, 2)


def make(name, content):
    package, kind = name.split(".")
    return getattr(importlib.import_module(package), kind)(content)


@pytest.mark.parametrize("nested", [False, True])
@pytest.mark.parametrize(
    ("name", "content"),
    [
        ("pandas.DataFrame", {"a": [1, 2], "b": [0.5, 1.5]}),
        ("pandas.DataFrame", {"room": ["hall"], "celsius": [21.5]}),
        ("pandas.Series", {"a": 21.5}),
        ("polars.DataFrame", {"a": [1, 2], "b": [0.5, 1.5]}),
        ("polars.Series", [TIME]),
        ("xarray.DataArray", [[1.5, 2.5]]),
    ],
)
def test_a_table_is_refused_with_advice(name, content, nested):
    table = make(name, content)
    with pytest.raises(TypeError, match=r"without losing its labels.*to_numpy\(\)"):
        encode_value([table] if nested else table)


@pytest.mark.parametrize("nested", [False, True])
@pytest.mark.parametrize("package", ["astropy.units", "pint.facets", "pyarrow.lib"])
def test_a_subclass_of_an_array_with_units_is_refused(package, nested):
    quantity = numpy.ones(3).view(type("Quantity", (numpy.ndarray,), {"__module__": package}))
    with pytest.raises(TypeError, match="a Quantity cannot be published"):
        encode_value([quantity] if nested else quantity)


def test_a_plain_tensor_is_sent_as_an_array():
    class Tensor:
        def __array__(self, dtype=None, copy=None):
            return numpy.arange(3)

    assert decode_value(*encode_value(Tensor())).tolist() == [0, 1, 2]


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
