from collections.abc import Iterator

import numpy
import pytest

from covey.transports.pgm.checksum import use_numpy


@pytest.fixture(scope="module", params=["with numpy", "without numpy"])
def numpy_or_none(request: pytest.FixtureRequest) -> Iterator[None]:
    """Run a test with each checksum implementation."""
    use_numpy(numpy if request.param == "with numpy" else None)
    yield
    use_numpy(None)
