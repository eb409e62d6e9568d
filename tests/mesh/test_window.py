"""The window tells a slow link from a blocked event loop."""

import pytest

from covey.mesh.window import Window


@pytest.mark.parametrize("is_stalled", [False, True])
def test_only_several_acknowledgements_at_once_make_a_series_look_stalled(is_stalled):
    window = Window(covers_bursts=True)
    window.add(0, 0, 0.0)
    window.acknowledge(0, 0.001)
    for serial in (1, 2, 3):
        window.add(serial, 20_000, 1.0, is_in_series=True)
    for serial in (1, 2, 3):
        window.acknowledge(serial, 1.3 if is_stalled else 1.0 + 0.1 * serial)
    assert window.has_seen_queue != is_stalled
