"""The kinds of time in a broker's retained messages, and the relations between statement times.

All are numbers of similar size, so each kind has its own type. A conversion names the type, which shows where one kind
stands in for another.
"""

import math
from typing import Final, NewType

StatementTime = NewType("StatementTime", float)
"""The time that orders the changes of one topic among brokers; variables call it `at`. It is Unix time by the clock of
the broker that made the change, advanced past the changes that this broker knew. It is never converted, so all brokers
agree on it."""
Date = NewType("Date", float)
"""Unix time by this machine's clock, like `TopicMessage.sent`, which ranks a message among the values of the mesh."""
SenderDate = NewType("SenderDate", float)
"""A `Date` by the clock of another broker, as in its statements. `Retained.dating` converts it."""
Origin = NewType("Origin", float)
"""The timestamp of the program's value that a message is a copy of, in seconds. It only identifies that value."""
Timestamp = NewType("Timestamp", int)
"""Nanoseconds by the clock with which one node orders what it publishes, like `TopicMessage.published`."""
Deadline = NewType("Deadline", float)
"""A `time.monotonic` value at which a message expires."""
Instant = NewType("Instant", float)
"""A `time.perf_counter` value. It tells whether a subscription was made before a delivery."""

NO_DATE: Final = Date(0.0)
UNKNOWN_DATE: Final = Date(1.0)
"""Stands for a date that a broker does not know, or cannot tell because it is before 1970 by its clock."""
NO_ORIGIN: Final = Origin(0.0)
_HALF_TICK: Final = 5e-7
"""Half the minimum interval between two changes to a topic, in seconds. Wills and amendments lie in the gaps."""


def moved(date: Date, seconds: float) -> Date:
    """Return a date by a clock that is `seconds` ahead. `NO_DATE` and `UNKNOWN_DATE` are returned unchanged."""
    return date if date in (NO_DATE, UNKNOWN_DATE) else Date(date + seconds)


# -- statement times around a change at T, from the earliest to the latest:
#
#   time_of_will(T)   a presumed will that replaces it
#   T
#   just_after(T)     an amendment: a broker has replaced it or brought it back, without a client
#   next_tick(T)      the next change by a client


def next_tick(at: StatementTime) -> StatementTime:
    """Return the earliest time of the change that follows one. It also outranks all amendments of that change."""
    return StatementTime(at + 2 * _HALF_TICK)


def just_after(at: StatementTime) -> StatementTime:
    """Return the earliest time that outranks a statement. It leaves every later change by a client newer."""
    return StatementTime(math.nextafter(at, math.inf))


def is_amendment(at: StatementTime, *, of: StatementTime) -> bool:
    """Return whether a statement outranks another, but is too close to it to be the next change."""
    return of < at <= of + _HALF_TICK


def time_of_will(replaced: StatementTime) -> StatementTime:
    """Return the time of the presumed will that replaces a change.

    The will gets an earlier time than that change, so that a broker which was only cut off refutes the will by
    repeating the change.
    """
    return StatementTime(replaced - _HALF_TICK)


def time_replaced_by(will: StatementTime) -> StatementTime:
    """Return the time of the change that a presumed will has replaced; the inverse of `time_of_will`."""
    return StatementTime(will + _HALF_TICK)
