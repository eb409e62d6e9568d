from __future__ import annotations

import pytest

from covey.discovery.reach import address_towards, own_address
from covey.errors import EndpointError


async def test_the_source_address_towards_the_loopback_is_the_loopback() -> None:
    assert await address_towards("tcp://127.0.0.1:5670") == "127.0.0.1"


async def test_without_a_route_our_own_address_is_used(loopback: str) -> None:
    assert own_address() == "127.0.0.1"
    assert await address_towards("tcp://203.0.113.1:5670") == "127.0.0.1"


async def test_an_invalid_endpoint_is_a_usage_error() -> None:
    with pytest.raises(EndpointError):
        await address_towards("nonsense")
