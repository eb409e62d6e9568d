"""covey's fixture for pytest, which finds it by the package's entry point."""

from collections.abc import Iterator

import pytest


@pytest.fixture
def covey_network() -> Iterator[None]:
    """Give the nodes of a test, and of the programs that it starts, a network of their own."""
    from covey.testing import network

    with network():
        yield
