"""Gives a node in a test network its sockets, and links that read nothing across a cut."""

import socket
from functools import lru_cache
from time import monotonic
from typing import Final

from covey.system.sockets import ACK_TIMEOUT, COUNTS_UNACKNOWLEDGED

from ..stream import StreamLink
from ..tracked_link import TrackedLink
from .sockets import CuttableSocket
from .switch import Switch, label_of

_FIRST_RETRY: Final = 0.2
_MAX_RETRY: Final = 1.6
"""Seconds between TCP's retransmissions, which double. The limit stands for the keepalive that ends longer outages."""
_open_switch = lru_cache(1)(Switch)


def socket_class_for(name: str, network: str, beacon_port: int) -> type[socket.socket] | None:
    """Return the class for a node's sockets; None if the network has ended, or belongs to another account."""
    try:
        switch = _open_switch(network)
    except OSError:
        return None
    switch.add_name(name)
    links = {StreamLink: _CuttableLink, TrackedLink: _CuttableTrackedLink}
    attributes = {"switch": switch, "label": label_of(name), "beacon_port": beacon_port, "link_types": links}
    return type("NodeSocket", (CuttableSocket,), attributes)


class _CuttableLink(StreamLink):
    """Ignores its socket during a cut, and until TCP would retransmit after it. Reports its data as unacknowledged."""

    _sock: CuttableSocket
    _retry = _FIRST_RETRY
    _is_waiting = False

    def direct_descriptor(self) -> int:
        return -1  # A blocked thread that polled the socket itself would spin during a cut.

    def read(self) -> None:
        if self._may_use_socket():
            super().read()

    def _on_writable(self) -> None:
        if self._may_use_socket():
            super()._on_writable()

    def _may_use_socket(self) -> bool:
        """Return whether data passes. If not, stop watching the socket for a while, or the event loop would spin."""
        if not self._is_waiting and not self._sock.is_cut:
            self._retry = _FIRST_RETRY
            return True
        if not self._closed:
            self._watcher.remove_reader(self._sock.fileno())
            self._watcher.remove_writer(self._sock.fileno())
        if not self._is_waiting:
            self._is_waiting = True
            self._loop.call_later(self._retry, self._watch_again)
            self._retry = min(2 * self._retry, _MAX_RETRY)
        return False

    def _watch_again(self) -> None:
        self._is_waiting = False
        if self._closed:
            return
        if not self._paused:
            self._watcher.add_reader(self._sock.fileno(), self.read)
        if self._unsent:
            self._watcher.add_writer(self._sock.fileno(), self._on_writable)

    @property
    def _silence(self) -> float:
        """Seconds for which a cut has left data unacknowledged; 0 on a system that would not tell."""
        is_reported = self._sock.unanswered > 0 and self.reports_silence
        return monotonic() - self._sock.unanswered_since if is_reported else 0.0

    @property
    def unacknowledged(self) -> int:
        if self._closed or not COUNTS_UNACKNOWLEDGED:
            return 0
        return max(self._sock.unanswered, super().unacknowledged)

    @property
    def unanswered_for(self) -> float:
        return self._silence or super().unanswered_for

    @property
    def is_unacknowledged(self) -> bool:
        return self._silence >= ACK_TIMEOUT or super().is_unacknowledged

    @property
    def is_retransmitting(self) -> bool:
        return self._silence >= _FIRST_RETRY or super().is_retransmitting


class _CuttableTrackedLink(_CuttableLink, TrackedLink):
    """The same for `mesh://` sockets."""
