"""A type that no message can have is refused at once."""

import dataclasses
import numbers
import pathlib
from typing import Any

import numpy
import pytest
from numpy.typing import NDArray

from covey.mesh.values.codec import check_type


class Plain:
    pass


@dataclasses.dataclass
class Needs:
    plain: Plain


@dataclasses.dataclass
class Unresolved:
    inner: Missing  # noqa: F821


@dataclasses.dataclass
class Tree:
    children: list[Tree]
    cache: Plain = dataclasses.field(default_factory=Plain)
    parent: Plain | None = None


@pytest.mark.parametrize(
    "kind", [Plain, pathlib.Path, numpy.float32, list[Plain], dict[str, Needs], Unresolved, 5, "Plain", len]
)
def test_a_type_that_can_never_work_is_refused(kind):
    with pytest.raises(TypeError):
        check_type(kind)


@pytest.mark.parametrize(
    "kind", [Any, object, None, numbers.Real, Tree, numpy.ndarray, list[NDArray[numpy.uint8]]]
)
def test_a_type_that_some_value_has_is_accepted(kind):
    assert check_type(kind) is None


def test_a_union_of_dataclasses_names_what_works_instead():
    opened, closed = (dataclasses.make_dataclass(name, [("door", int)]) for name in ("Opened", "Closed"))
    with pytest.raises(TypeError, match=r"needs pydantic models .* `tag=True`"):
        check_type(opened | closed)
