"""covey's fixture for pytest, which finds it by the package's entry point."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from covey.testing import Network


@pytest.fixture
def covey_network() -> Iterator[Network]:
    """Give the nodes of a test, and of the programs that it starts, a network of their own."""
    from covey.testing import network

    with network() as own:
        yield own
