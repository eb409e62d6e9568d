"""Messages that are too large for their receivers are refused by the sender."""

import pytest

import covey
from covey.mesh.config import MAX_FRAME_SIZE, content, frames


@pytest.mark.integration
def test_an_oversized_frame_error_names_the_limit() -> None:
    too_large = bytes(MAX_FRAME_SIZE + 1)
    for check in (content, frames, lambda data: frames([b"small", data])):
        with pytest.raises(covey.MessageTooLarge, match=str(MAX_FRAME_SIZE)):
            check(too_large)
    assert len(content(too_large[:-1])) == MAX_FRAME_SIZE
