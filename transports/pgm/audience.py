"""Tracks how far a sender's receivers have got, so that a closing sender knows whom to wait for.

Flow control cannot tell: it drops exactly those receivers that are behind.
"""

from typing import Final

_MAX_RECEIVERS: Final = 4096


class Audience:
    """The receivers that send reports. One that leaves SPMs unanswered for `timeout` seconds counts as gone."""

    def __init__(self, timeout: float) -> None:
        self._timeout = timeout
        self._expected: dict[str, int] = {}
        """The oldest packet that each receiver lacks."""
        self._silent_since: dict[str, float] = {}
        """When the first SPM was sent that a receiver has not answered. In an idle stream, SPMs are seconds apart."""

    def report(self, receiver: str, expected: int) -> None:
        """Record that `expected` is the oldest packet that a receiver lacks."""
        if receiver in self._expected or len(self._expected) < _MAX_RECEIVERS:
            self._expected[receiver] = expected
        self.heard(receiver)

    def heard(self, receiver: str) -> None:
        """Record that a receiver still exists."""
        self._silent_since.pop(receiver, None)

    def forget(self, receiver: str) -> None:
        """Remove a receiver that no longer exists."""
        self._expected.pop(receiver, None)
        self._silent_since.pop(receiver, None)

    def spm_sent(self, now: float) -> None:
        """Record that all receivers were asked for a report, and remove those that have been silent for too long."""
        for receiver in [*self._expected]:
            silent_since = self._silent_since.setdefault(receiver, now)
            if now - silent_since > self._timeout:
                self.forget(receiver)

    def behind(self, lead: int) -> list[str]:
        """Return the receivers that lack a packet up to `lead`."""
        return [receiver for receiver, expected in self._expected.items() if expected <= lead]
