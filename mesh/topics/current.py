"""The one rule for the current value of a topic (`docs/state.md`), and the marks on messages that it reads.

The current value is the newest, by `sent`, of the topic's kept values, published last words and deletions. Last words
do not count if their author has a successor, and a deletion spares what other running programs keep. A date in the
future shows that a clock was set back, and ranks lowest. So does a value whose holder cannot know its age. Nodes that
were found dead at the same time are ordered by when they set their last words, and nodes that have exited at the same
time by their own clocks.

The marks are reserved properties, so that they pass unchanged through replays and keepers.
"""

from __future__ import annotations

import time
from collections.abc import Container, Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple
from uuid import UUID

from msgspec.structs import replace

from covey.errors import OptionError

from ..peer import Peer
from .message import UNDATED_BEFORE, TopicMessage, all_properties
from .properties import DELETED as DELETED
from .properties import KEEP, RETAINED, encode_properties, join, read_properties, split

RESTORED: Final = "$covey/restored"
"""Marks a value that was kept without being published. It is `_UNDATED`, or else the nanoseconds by which the value's
date is ahead of its timestamp, which cannot lie in the future."""
AGE_UNKNOWN: Final = "$covey/age-unknown"
"""Marks a restored value whose holder has a clock that was set back. It holds the value's earlier timestamp."""
ORIGIN: Final = "$covey/origin"
"""When a message was retained, as all brokers have recorded it; for a broker's copy of a value from the mesh, that
value's timestamp. It is set only if the message's own timestamp is another time."""
LAST_WORDS: Final = "$covey/last-words"
"""Marks last words. It holds the times of `_Timing`, each as the nanoseconds before `sent`."""
REPLACES: Final = "$covey/replaces"
"""On last words, the timestamp of their author's kept value. A keeper that has missed that value can then recognize a
restored copy of it, and tell a real death from an earlier, false one."""
INFERRED: Final = "$covey/inferred"
"""Marks last words from a keeper that cannot know when it last heard their author, and has dated them at its start.
It holds that date, which tells the guesses of two keepers apart."""
PRESUMED_DEAD: Final = "$covey/presumed-dead"
"""On last words that another node keeps, the uuid of their author in hexadecimal."""
SUCCEEDS: Final = "$covey/succeeds"
"""Marks a restored value that its holder has seen replace the last words of a dead node; see `succession_mark`."""
MQTT_WILL: Final = "$covey/will"
MQTT_RETAIN: Final = "$covey/retain"
"""An MQTT broker sets these on its clients' wills, and on retained messages."""
SAME_TIME: Final = 0.1
"""Seconds by which two receivers may disagree about the time of one message. Each converts it by its own estimate of
the publisher's clock, which may be off by half a round trip. With less, readers could choose different values; with
more, deaths in a clear order would count as simultaneous."""
SAME_TIME_NS: Final = int(SAME_TIME * 1e9)
COPY_LAG: Final = 2 * SAME_TIME
"""Seconds by which a broker's copy of a program's value is dated before it, so that all readers prefer the original."""

_UNDATED = "now"
_MAX_DIGITS = 18
"""Any publisher can set a mark, so longer numbers are truncated to fit into 63 bits."""
_MAX_SUCCEEDS = 32 + 1 + _MAX_DIGITS
"""The characters of `SUCCEEDS` that count: a uuid, a space and a number."""
_MAX_CLOCK_ERROR = 10**9
"""A value that is dated more nanoseconds than this ahead is from the future. Estimates of other clocks are seldom that
wrong, so a clock was set back. With less, a fresh value from a slow path could rank lowest; with more, an old value
could hide new ones for longer."""
_BELOW_ALL = 1 << 62
"""Subtracting this gives a rank below all real times."""

_Message = TopicMessage[Any]


class _Timing(NamedTuple):
    """What last words say about their author, in nanoseconds by this machine's clock."""

    silent_since: int
    value_sent: int | None
    """When it published the kept value that they replace; None if it had none."""


# -- the rule


def current_of(values: Sequence[_Message], running: Container[UUID] = ()) -> _Message | None:
    """Return the current one among a topic's values, last words and deletions; None if there are none.

    Args:
        values: in the order of their arrival, which decides between equal dates and among those in the future.
        running: the publishers that are known to be still running.
    """
    if len(values) == 1:
        return values[0]
    candidates = _candidates(values, running)
    newest = next(candidates, None)
    if newest is None or not is_last_words(newest):
        return newest
    # Each node notices deaths in its own order, and dates exits by its own estimates of other clocks, so dates that are
    # this close would not give all readers one result.
    tied = [newest]
    for value in candidates:
        if abs(sent_of(newest) - sent_of(value)) >= SAME_TIME_NS:
            break
        # The timestamp shows when a node has exited, but not when it has died, so the two kinds are not comparable.
        if is_last_words(value) and is_presumed(value) == is_presumed(newest):
            tied.append(value)
    # A broker's copy wins, so that the broker need not change its retained message.
    return max(tied, key=lambda will: (will.keep, will.published, will.publisher.uuid))


def _candidates(values: Sequence[_Message], running: Container[UUID]) -> Iterator[_Message]:
    """Yield the values and last words that count, newest first, and then the newest deletion."""
    ranks = [(rank(sent_of(value), arrival), arrival) for arrival, value in enumerate(values)]
    deletion = None
    for _, arrival in sorted(ranks, reverse=True):
        value = values[arrival]
        if is_deletion(value):
            deletion = deletion or value
            continue
        if deletion is not None and is_deleted(value, deletion):
            continue
        later = (other for other in values[arrival + 1 :] if other.publisher.uuid == value.publisher.uuid)
        is_replaced = any(follows(other, value) for other in later)
        if not is_replaced and not has_successor(value, values, running):
            yield value
    if deletion is not None:
        yield deletion


def future_begins() -> int:
    """Return the date after which a value is from the future, in nanoseconds."""
    return time.time_ns() + _MAX_CLOCK_ERROR


def is_newer(message: _Message, other: _Message) -> bool:
    """Return whether a message ranks at least as high as one that has arrived before it."""
    return rank(sent_of(message)) >= rank(sent_of(other))


def rank(sent: int, arrival: int = 0) -> int:
    """Return a number that is highest for the newest value.

    Args:
        sent: the value's time by this machine's clock, in nanoseconds.
        arrival: a number that increases with each value, and orders those from the future.
    """
    if sent > future_begins():
        return arrival - _BELOW_ALL
    return sent


def undated(published: int) -> int:
    """Return the date that stands for an unknown one, for a value with a timestamp.

    It is below all real dates, and depends on no reader's or holder's clock, so that all choose the same value.
    """
    return min(published // 2, _BELOW_ALL // 2 - 1) - _BELOW_ALL


def timestamp_of(date: int) -> int:
    """Return the timestamp from which `undated` has made a date."""
    return 2 * (date + _BELOW_ALL)


def is_undated(sent: int) -> bool:
    """Return whether a date in nanoseconds stands for an unknown one."""
    return sent < UNDATED_BEFORE


def follows(message: _Message, earlier: _Message) -> bool:
    """Return whether a message replaces one of the same publisher that has arrived before it."""
    if message.keep and earlier.keep:
        return message.published >= earlier.published  # Unlike `sent`, this is immune to steps of the clock.
    if not message.stored:
        return True  # The publisher itself has died, or is back.
    return is_newer(message, earlier)


def has_successor(will: _Message, values: Sequence[_Message], running: Container[UUID]) -> bool:
    """Return whether a message is last words, and another node has taken over their topic."""
    timing = _timing_of(will)
    if timing is None:
        return False
    presumed_dead = all_properties(will).get(PRESUMED_DEAD)
    for value in values:
        publisher = value.publisher.uuid
        if publisher == will.publisher.uuid or not value.keep or is_last_words(value):
            continue
        if _is_marked_successor(value, author_of(will), timing.silent_since):
            return True
        is_running = publisher in running and (not value.stored or is_retained(value))
        # Their author is running, so the node that keeps them has only taken it for dead.
        if is_running and publisher.hex == presumed_dead:
            return True
        sent = rank(sent_of(value))
        # A change from after the author fell silent describes a later state than its death does. A restored value may
        # only be a copy of the author's own, which the last words were meant to replace.
        may_be_copy = is_backdated(value) and not is_deletion(value)
        if sent > timing.silent_since and not may_be_copy:
            return True
        # Two runs of a program may overlap. The later one has then replaced the author's value while both were alive.
        has_replaced_value = timing.value_sent is not None and sent > timing.value_sent
        if has_replaced_value and is_running and not is_restored(value):
            return True
    return False


def _is_marked_successor(value: _Message, author: str, silent_since: int) -> bool:
    """Return whether a value is marked as the successor of a node, and that node has not been heard since."""
    succeeded, _, _ = all_properties(value).get(SUCCEEDS, "").partition(" ")
    if succeeded != author:
        return False
    return is_undated(sent_of(value)) or silent_since <= outranks_until(value)


def outranks_until(message: _Message) -> int:
    """Return the date after which a sign of life makes last words outrank a message."""
    _, _, lead = all_properties(message).get(SUCCEEDS, "").partition(" ")
    return sent_of(message) + 1000 * _number(lead)


def may_have_died_later(will: _Message, other: _Message) -> bool:
    """Return whether two messages are the last words of different nodes, and the first may be the later one.

    A node has died at some time between its last sign of life and the date of its last words.
    """
    other_silent_since = silent_since(other)
    if other_silent_since is None or not is_last_words(will) or author_of(will) == author_of(other):
        return False
    return sent_of(will) + SAME_TIME_NS > other_silent_since


def is_deletable(value: _Message) -> bool:
    """Return whether a later deletion by another node ends a value. What a running program keeps stays."""
    properties = all_properties(value)
    is_retained = MQTT_RETAIN in properties or RETAINED in properties
    return value.stored or is_last_words(value) or is_retained


def is_hidden(value: _Message, current: _Message) -> bool:
    """Return whether readers do not get a value, given the current one of its topic.

    They get the value of each sender, but not the outdated copies that keepers and brokers hold for others.
    """
    if value is current:
        return False
    is_held_by_broker = is_restored(value) and MQTT_RETAIN in all_properties(value)
    return value.stored or (is_held_by_broker and not is_same(value, current))


def is_deleted(value: _Message, deletion: _Message) -> bool:
    """Return whether a deletion ends a value."""
    is_affected = is_deletable(value) or value.publisher.uuid == deletion.publisher.uuid
    return is_affected and is_before_deletion(value, deletion)


def is_before_deletion(value: _Message, deletion: _Message) -> bool:
    """Return whether a value is older than a deletion, or is last words that the deletion has succeeded."""
    return is_newer(deletion, value) or has_successor(value, [deletion], ())


def is_same(first: _Message, second: _Message) -> bool:
    """Return whether two messages of a topic are copies of one, which may have come by different paths."""
    if first.publisher.uuid == second.publisher.uuid:
        return first.published == second.published and first.keep == second.keep
    has_same_data = bool(first.data) and first.data == second.data
    if not has_same_data or not (is_restored(first) or is_restored(second)):
        return False
    are_last_words = is_last_words(first) and is_last_words(second)  # Each receiver dates them on its own.
    return are_last_words or abs(sent_of(first) - sent_of(second)) < SAME_TIME_NS


# -- what a message is


def sent_of(message: _Message) -> int:
    """Return `message.sent` in nanoseconds."""
    return message.published + message.shift


def is_state(message: _Message) -> bool:
    """Return whether a message is a kept value, last words or a deletion."""
    # Early releases do not set `keep`, but only kept values come in their catch-ups.
    is_from_catch_up = message.kept and not message.stored
    return message.keep or is_from_catch_up or is_last_words(message)


def is_deletion(message: _Message) -> bool:
    """Return whether a message deletes the older values of its topic."""
    return message.deleted


def is_deletion_content(encoding: int, content: bytes) -> bool:
    """Like `is_deletion`, for a message's encoding byte and content."""
    _, data, _, _ = split(encoding, content)
    return not data and DELETED in _marks_in(encoding, content)


def origin_of(encoding: int, content: bytes) -> int | None:
    """Return the `ORIGIN` in a message's encoding byte and content, in nanoseconds; None if it has none."""
    return _timestamp_in(_marks_in(encoding, content), ORIGIN)


def marked_origin(message: _Message) -> int | None:
    """Like `origin_of`, for a message."""
    return _timestamp_in(all_properties(message), ORIGIN)


def replaced_timestamp(encoding: int, content: bytes) -> int:
    """Return the `REPLACES` in a message's encoding byte and content, in nanoseconds; -1 if it has none."""
    return _timestamp_in(_marks_in(encoding, content), REPLACES) or -1


def is_retained_content(encoding: int, content: bytes) -> bool:
    """Return whether a message's encoding byte and content are those of a broker's retained message."""
    return MQTT_RETAIN in _marks_in(encoding, content)


def presumed_dead_in(encoding: int, content: bytes) -> str | None:
    """Return the `PRESUMED_DEAD` in a message's encoding byte and content; None if it has none."""
    return _marks_in(encoding, content).get(PRESUMED_DEAD)


def _marks_in(encoding: int, content: bytes) -> Mapping[str, str]:
    _, _, _, properties = split(encoding, content)
    return read_properties(properties) if properties else {}


def _timestamp_in(properties: Mapping[str, str], name: str) -> int | None:
    mark = properties.get(name)
    return None if mark is None else min(1000 * _number(mark), _BELOW_ALL)


def is_retained(message: _Message) -> bool:
    """Return whether a message is a value of `Node.retain`."""
    return message.keep and RETAINED in all_properties(message)


def is_retained_value(encoding: int, content: bytes) -> bool:
    """Like `is_retained`, for a message's encoding byte and content."""
    return bool(encoding & KEEP) and RETAINED in _marks_in(encoding, content)


def is_last_words(message: _Message) -> bool:
    """Return whether a message is marked as last words."""
    return LAST_WORDS in all_properties(message)


def is_empty_will(message: _Message) -> bool:
    """Return whether a message is an MQTT client's empty retained will, which was published because its broker died.

    Readers get it only to end a value that they have got. It is no deletion, because the broker may still return.
    """
    return not message.data and is_last_words(message) and MQTT_RETAIN in all_properties(message)


def is_restored(message: _Message) -> bool:
    """Return whether a value was kept without being published."""
    return RESTORED in all_properties(message)


def is_backdated(message: _Message) -> bool:
    """Return whether a value was restored with its earlier date. Its age says nothing about who is alive."""
    return all_properties(message).get(RESTORED, _UNDATED) != _UNDATED


def silent_since(message: _Message) -> int | None:
    """Return when the author of last words was last heard, in nanoseconds; None for other messages."""
    timing = _timing_of(message)
    return None if timing is None else timing.silent_since


def author_of(will: _Message) -> str:
    """Return the uuid of the node whose last words these are, in hexadecimal. Another node may keep them."""
    return all_properties(will).get(PRESUMED_DEAD) or will.publisher.uuid.hex


def is_presumed(message: _Message) -> bool:
    """Return whether a message is last words that a receiver has dated, because their author fell silent."""
    timing = _timing_of(message)
    return timing is not None and timing.silent_since < sent_of(message)


def _timing_of(message: _Message) -> _Timing | None:
    mark = all_properties(message).get(LAST_WORDS)
    if mark is None:
        return None
    sent = sent_of(message)
    silence, _, value_age = mark.partition(" ")
    return _Timing(sent - _number(silence), sent - _number(value_age) if value_age else None)


def _number(text: str) -> int:
    return int(text[:_MAX_DIGITS]) if text.isdecimal() else 0


# -- setting the marks


def as_last_words(will: _Message, replaced: _Message | None, *, is_inferred: bool = False) -> _Message:
    """Mark a peer's last words as they are delivered.

    Args:
        will: dated at their delivery.
        replaced: the kept value of their author, if it has one.
        is_inferred: see `INFERRED`.
    """
    properties = all_properties(will)
    is_mqtt_will = MQTT_WILL in properties
    if is_mqtt_will and MQTT_RETAIN not in properties:
        return will  # Its client has asked for an ordinary message.
    sent = sent_of(will)
    silence = 0 if will._died is None else max(1, sent - int(will._died * 1e9))
    mark = str(silence)
    if is_inferred:
        properties = {**properties, INFERRED: str(max(0, sent // 1000))}
    if replaced is not None:
        properties = {**properties, REPLACES: str(replaced.published // 1000)}
        value_age = max(0, sent - sent_of(replaced))
        if silence:  # The value is a sign of life too, and its copies are dated slightly differently.
            mark = str(max(1, min(silence, value_age - SAME_TIME_NS)))
        if not is_mqtt_will:  # Another broker is no successor, because its value may be that of any client.
            mark += f" {value_age}"
    try:
        return replace(will, _properties=encode_properties({**properties, LAST_WORDS: mark}))
    except OptionError:  # Their author has used up the room for reserved properties.
        return will


def postponed(will: _Message, sent: int) -> _Message:
    """Return last words with a later date, as if their author's death had been noticed then."""
    timing = _timing_of(will)
    assert timing is not None
    mark = " ".join(str(max(0, sent - date)) for date in timing if date is not None)
    try:
        properties = encode_properties({**all_properties(will), LAST_WORDS: mark})
    except OptionError:  # Their author has used up the room for reserved properties.
        properties = will._properties
    return replace(will, shift=sent - will.published, _properties=properties)


def outline(
    publisher: UUID,
    published: int,
    sent: int,
    silent_since: int | None,
    *,
    keep: bool,
    restored: tuple[int, bytes] | None,
) -> _Message:
    """Return a stored message with only what the rule reads, so that a keeper seldom needs to load the data.

    `restored` is the encoding byte and content of a backdated message. Any other deletion needs no mark, because it
    outranks the same stored messages as a value does.
    """
    marks = {}
    if silent_since is not None:
        marks[LAST_WORDS] = str(sent - silent_since)
    if restored is not None:
        marks[RESTORED] = "0"
        if is_deletion_content(*restored):
            marks[DELETED] = "1"
        if succeeded := _marks_in(*restored).get(SUCCEEDS):
            marks[SUCCEEDS] = succeeded[:_MAX_SUCCEEDS]
    sender = Peer(publisher, "", "")
    properties = encode_properties(marks)
    return TopicMessage(
        "", b"", sender, published, sent - published, stored=True, keep=keep, _properties=properties
    )


def presumed_marks(author: UUID, silence: float) -> dict[str, str]:
    """Return the marks of last words that another node keeps, whose author had been silent for some seconds."""
    return {LAST_WORDS: str(max(1, int(silence * 1e9))), PRESUMED_DEAD: author.hex}


def with_marks(encoding: int, content: bytes, marks: Mapping[str, str]) -> tuple[int, bytes]:
    """Add the marks that a message's encoding byte and content lack."""
    encoding, data, keep, encoded = split(encoding, content)
    properties = read_properties(encoded) if encoded else {}
    return join(encoding, data, encode_properties({**marks, **properties}), keep=keep)


def restored_mark(sent: int | None, now: int) -> dict[str, str]:
    """Return the mark of a value that is kept at time `now` without being published, with the date `sent` if any."""
    if sent is None:
        return {RESTORED: _UNDATED}
    is_future = sent > now + _MAX_CLOCK_ERROR
    lead = min(sent - now, 10**_MAX_DIGITS - 1) if is_future else 0
    return {RESTORED: str(lead)}


def succession_mark(author: UUID, lead: float) -> dict[str, str]:
    """Return the mark of a value that has replaced a node's last words.

    The mark may outlast its holder, so it covers only a silence that began up to `lead` seconds after the value's date.
    If the node was only late, its real death then counts.
    """
    # The date suffices once the value is known to be no copy. Earlier releases read this mark too.
    if lead < 0:
        return {RESTORED: _UNDATED}
    return {SUCCEEDS: f"{author.hex} {int(lead * 1e6)}"}


def age_unknown_mark(sent: float) -> dict[str, str]:
    """Return the mark of a value that had the Unix time `sent` before its holder's clock was set back."""
    return {AGE_UNKNOWN: str(max(0, int(sent * 1e6)))}


def origin_mark(timestamp: float) -> dict[str, str]:
    """Return the mark of a message that was first retained at a Unix time."""
    return {ORIGIN: str(max(0, int(timestamp * 1e6)))}


def as_undated(message: _Message) -> _Message:
    """Give a value the date that says that its age is unknown."""
    recorded = 1000 * _number(all_properties(message).get(AGE_UNKNOWN, ""))
    return replace(message, shift=undated(recorded or message.published) - message.published)


def as_kept(message: _Message) -> _Message:
    """Mark a value from its publisher as kept from before. One that was restored gets its own date."""
    if AGE_UNKNOWN in all_properties(message):
        return as_undated(replace(message, kept=True))
    lead = _number(all_properties(message).get(RESTORED, ""))
    return replace(message, kept=True, shift=message.shift + lead)
