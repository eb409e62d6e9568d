"""A feed's send buffer follows its link."""

from unittest.mock import Mock

import pytest

from covey.mesh.topics.multicast import network
from covey.mesh.topics.multicast.tuning import MAX_SEND_BUFFER


@pytest.fixture
def sockets(monkeypatch):
    monkeypatch.setattr(network, "_endpoint", Mock())
    monkeypatch.setattr(network, "GroupSender", Mock(return_value=Mock(is_busy=False)))
    return network.SendingSockets(Mock(), 1, Mock())


def run_dry(sockets, *, after):
    for _ in range(5):
        sockets.current.on_writable(after)


def test_a_loss_limits_a_buffer_that_a_late_event_loop_has_enlarged(sockets):
    run_dry(sockets, after=0.1)
    sockets.current.set_buffer_size.assert_called_with(MAX_SEND_BUFFER)
    for _member in range(5):
        sockets.handle_loss()
    run_dry(sockets, after=0.1)
    sockets.current.set_buffer_size.assert_called_with(MAX_SEND_BUFFER // 2)


def test_losses_do_not_limit_the_buffer_of_a_fast_link(sockets):
    for seconds in (0.1, 0.001):
        run_dry(sockets, after=seconds)
        sockets.handle_loss()
    sockets.current.set_buffer_size.assert_called_with(MAX_SEND_BUFFER)
