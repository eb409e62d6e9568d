from __future__ import annotations

from itertools import islice

import pytest

from covey.discovery.mdns import advertise
from covey.discovery.mdns.zone import names_for


def test_names_are_numbered_and_stay_short_enough() -> None:
    assert list(islice(names_for("Kitchen"), 3)) == ["Kitchen", "Kitchen-2", "Kitchen-3"]
    long = list(names_for("ü" * 31 + "x"))
    assert (long[0][-1], long[1]) == ("x", "ü" * 30 + "-2")
    assert all(len(name.encode()) <= 63 for name in long)


def test_a_dot_is_replaced_by_a_lookalike() -> None:
    assert next(names_for("v1.0")) == "v1\u20240"


@pytest.mark.integration
async def test_programs_of_one_host_do_not_take_each_others_names(loopback: str) -> None:
    async with (
        advertise("Kitchen", "_http._tcp", 80, interfaces=[loopback]) as first,
        advertise("Kitchen", "_http._tcp", 81, interfaces=[loopback]) as second,
    ):
        assert (first.service.name, second.service.name) == ("Kitchen", "Kitchen-2")
