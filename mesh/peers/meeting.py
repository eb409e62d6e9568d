"""The stages of a node that is not a peer: from its first report, or its exit, until it enters.

`finder.py` takes the steps. Its attempts overlap, because each cheaper one may still succeed, so a stage names the most
expensive one that is under way. Every transition is logged at debug level.
"""

import enum


class Meeting(enum.StrEnum):
    """How far this node has come in meeting another one."""

    IDLE = "idle"
    """Nothing is being tried: the node is unknown, or waits for its next attempt."""
    QUERIED = "queried"
    """The node is asked by datagram to prove its presence."""
    CHECKING = "checking"
    """The node's port is being checked."""
    AT_HUB = "at hub"
    """The node's port is unreachable, so it is queried through a hub."""
    BOTH = "at hub and checking"
    """The node is queried through a hub while its port is being checked."""
    CONNECTING = "connecting"
    """The node is being connected to, directly or by a dial-back, and enters with its HELLO."""
    MET = "met"
    """The node is a peer."""

    @property
    def is_checking(self) -> bool:
        """Whether a check of the node's port is under way."""
        return self is _CHECKING or self is _BOTH


class MeetingStep(enum.StrEnum):
    """The steps that change a `Meeting`."""

    QUERY = "it is queried"
    CHECK_PORT = "its port is checked"
    CHECKED = "the check has ended"
    ASK_HUB = "it is queried through a hub"
    NOT_AT_HUB = "no hub has reached it"
    CONNECT = "it is connected to"
    ENTER = "it enters"
    END = "it is gone, or was not reached"


_IDLE, _QUERIED, _CHECKING, _AT_HUB, _BOTH, _CONNECTING, _MET = Meeting
# fmt: off
_TRANSITIONS = {
    # from               IDLE         QUERIED      CHECKING     AT_HUB       BOTH         CONNECTING   MET
    MeetingStep.QUERY:      (_QUERIED,    _QUERIED,    _CHECKING,   _AT_HUB,     _BOTH,       _CONNECTING, _MET),
    MeetingStep.CHECK_PORT: (_CHECKING,   _CHECKING,   _CHECKING,   _BOTH,       _BOTH,       _CONNECTING, _MET),
    MeetingStep.CHECKED:    (_IDLE,       _QUERIED,    _QUERIED,    _AT_HUB,     _AT_HUB,     _CONNECTING, _MET),
    MeetingStep.ASK_HUB:    (_AT_HUB,     _AT_HUB,     _BOTH,       _AT_HUB,     _BOTH,       _CONNECTING, _MET),
    MeetingStep.NOT_AT_HUB: (_IDLE,       _QUERIED,    _CHECKING,   _QUERIED,    _CHECKING,   _CONNECTING, _MET),
    MeetingStep.CONNECT:    (_CONNECTING, _CONNECTING, _CONNECTING, _CONNECTING, _CONNECTING, _CONNECTING, _MET),
    MeetingStep.ENTER:      (_MET,        _MET,        _MET,        _MET,        _MET,        _MET,        _MET),
    MeetingStep.END:        (_IDLE,       _IDLE,       _IDLE,       _IDLE,       _IDLE,       _IDLE,       _IDLE),
}
# fmt: on
_COLUMNS = {stage: column for column, stage in enumerate(Meeting)}


def after(stage: Meeting, attempt: MeetingStep) -> Meeting:
    """Return the stage that follows an attempt."""
    return _TRANSITIONS[attempt][_COLUMNS[stage]]
