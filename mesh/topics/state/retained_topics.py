"""Remembers in the state folder which topics have a retained value, so that a new program expects its holder.

The file has a line for each change, and the last line of a topic counts (`docs/internals/wire/key-files.md`). Programs
append, so they need no lock, and each reads only what is new. A pattern is stored like a topic, under `pattern_entry`.

A file that cannot be used is ignored, and each program then knows only its own reads.
"""

import os
import re
import time
from collections import deque
from contextlib import suppress
from hashlib import blake2b
from math import inf
from typing import BinaryIO, Final, NamedTuple

from covey.errors import KeyFileError
from covey.security.key_file import write_key_file
from covey.system.files import BINARY, create_if_missing, entry_for_writing
from covey.system.own_folders import state_path
from covey.system.suspend_clock import boot_time
from covey.system.threads import to_thread
from covey.util.bounded import BoundedTable
from covey.util.native import native, start_thread

from ..pattern import TopicPattern
from .dates import RETURN_TIME

KEEPER: Final = "keeper"
"""The holder of a value that was written with `Node.retain`."""
_MAX_TOPICS = 1000
"""One node adds no more topics than this, so that a bulk import does not evict those of other programs."""
_MAX_EMPTY_PATTERNS = 100
_MAX_BYTES = 500_000
_MAX_ENTRIES = 5000
"""A file beyond `_MAX_BYTES` is replaced by its newest `_MAX_ENTRIES` entries."""
_RELOAD_INTERVAL = 10.0
"""Seconds after which the file is read again, because other programs add to it."""
_TAIL_SIZE = 1024
"""So many bytes are read a second time, to find out whether the file has been replaced."""
_LINE = re.compile(r"([0-9a-f]{16}) ([a-z0-9-]{1,32})(?: ([0-9]{1,12}))?\r?\n")


class _Entry(NamedTuple):
    holder: str
    missed_at: int | None = None
    """The machine's uptime at the first read that has missed the holder. The system clock often jumps at a boot."""


class _Content(NamedTuple):
    """The entries in the file's first `size` bytes, which end with `tail`. Threads share it, so it never changes."""

    entries: dict[str, _Entry]
    size: int = 0
    tail: bytes = b""


_NO_VALUE = _Entry("-")
_EMPTY = _Content({})


def pattern_entry(pattern: str) -> str:
    """Return the name under which a pattern is remembered. A zero byte tells it from the topic with the same text."""
    return f"{pattern}\0"


class RetainedTopics:
    """The topics on which this account has read or written a retained value, each with the kind of its holder.

    Args:
        mesh: identifies the mesh; None if nothing is to be remembered.

    Attributes:
        path: the file; empty if there is none.
        is_loaded: whether `recall` knows the file's content.
    """

    def __init__(self, mesh: bytes | None) -> None:
        self.path = "" if mesh is None else state_path("retained-topics")
        self.is_loaded = not self.path
        self._mesh = mesh
        self._content = _EMPTY
        self._reload_at = -inf if self.path else inf
        self._noted: BoundedTable[str, _Entry] = BoundedTable(2 * _MAX_TOPICS)
        """By topic, what this node has last recorded. A program that polls thus writes only changes."""
        self._added = 0
        self._empty_patterns: BoundedTable[str, TopicPattern] = BoundedTable(_MAX_EMPTY_PATTERNS)
        """By entry, the patterns that this node has read without finding a retained value."""
        self._pending: deque[tuple[str, _Entry]] = deque()
        self._writing = native("_thread", "allocate_lock")()

    @property
    def is_due(self) -> bool:
        """Whether `load` should be called before `recall`."""
        return time.monotonic() >= self._reload_at

    async def load(self) -> None:
        """Read the file. Cancel: the reading goes on in the background."""

        def read() -> None:
            self._read()
            self.is_loaded = True

        await to_thread(read)
        self._reload_at = time.monotonic() + _RELOAD_INTERVAL

    def recall(self, topic: str, period: float) -> tuple[str, float] | None:
        """Return a topic's holder, and the seconds for which it is still expected. The first call begins `period`."""
        entry = self._noted.get(topic) or self._content.entries.get(self._key(topic), _NO_VALUE)
        if entry == _NO_VALUE:
            return None
        now = int(boot_time())
        missed_at = now if entry.missed_at is None else min(now, entry.missed_at)
        remaining = missed_at + period - now
        if remaining <= 0:
            # The holder may have returned since that miss, unnoticed by any read, and may now only be restarting.
            self.forget(topic)
            return entry.holder, RETURN_TIME
        self._record(topic, _Entry(entry.holder, missed_at))
        return entry.holder, remaining

    def note(self, topic: str, holder: str) -> None:
        """Record in the background that a topic has a retained value."""
        self._added += topic not in self._noted
        if topic in self._noted or self._added <= _MAX_TOPICS:
            self._record(topic, _Entry(holder))

    def note_written(self, topic: str) -> None:
        """Record that this node has retained a value, which its earlier reads of a pattern would now find too."""
        self.note(topic, KEEPER)
        encoded = topic.encode()
        for entry in [entry for entry, pattern in self._empty_patterns.items() if pattern.matches(encoded)]:
            del self._empty_patterns[entry]
            self.note(entry, KEEPER)

    def forget_pattern(self, entry: str, pattern: TopicPattern) -> None:
        """Record that a pattern has no retained value, until this node writes one."""
        self._empty_patterns[entry] = pattern
        self.forget(entry)

    def forget(self, topic: str) -> None:
        """Record in the background that a topic has no retained value."""
        self._record(topic, _NO_VALUE)

    def _key(self, topic: str) -> str:
        return blake2b(b"%b\0%b" % (self._mesh or b"", topic.encode()), digest_size=8).hexdigest()

    def _record(self, topic: str, entry: _Entry) -> None:
        if not self.path or self._noted.get(topic) == entry:
            return
        self._noted[topic] = entry
        self._pending.append((self._key(topic), entry))
        if self._writing.acquire(blocking=False):
            try:
                start_thread(self._write_pending, "covey state", daemon=False)
            except RuntimeError:  # Python starts no thread in an exit hook.
                self._writing.release()

    # -- in other threads

    def _read(self) -> dict[str, _Entry]:
        content = _EMPTY
        if os.path.isfile(self.path):
            with suppress(OSError), open(self.path, "rb") as file:
                content = _read_on(file, self._content)
        self._content = content
        return content.entries

    def _write_pending(self) -> None:
        while True:
            changes = dict(self._pending.popleft() for _ in range(len(self._pending)))
            with suppress(OSError, KeyFileError):
                self._write(changes)
            self._writing.release()
            # A change that was added during the write has started no thread.
            if not (self._pending and self._writing.acquire(blocking=False)):
                return

    def _write(self, changes: dict[str, _Entry]) -> None:
        entries = self._read()
        changes = {key: entry for key, entry in changes.items() if entries.get(key, _NO_VALUE) != entry}
        if not changes:
            return
        create_if_missing(self.path)
        if os.path.getsize(self.path) > _MAX_BYTES:
            newest = dict([*entries.items()][-_MAX_ENTRIES:])
            write_key_file(self.path, _lines(newest | changes), secret=False, overwrite=True)
            return
        with entry_for_writing(self.path, follow=True) as place:
            descriptor = place.open(os.O_WRONLY | os.O_APPEND | BINARY)
        with open(descriptor, "wb") as file:
            file.write(_lines(changes).encode())


def _read_on(file: BinaryIO, known: _Content) -> _Content:
    """Add the complete lines that follow what is known of a file. A file that has been replaced is read afresh."""
    file.seek(known.size - len(known.tail))
    if file.read(len(known.tail)) != known.tail:
        return _read_on(file, _EMPTY)
    data = file.read(2 * _MAX_BYTES)
    lines = data[: data.rfind(b"\n") + 1]
    entries = dict(known.entries)
    for key, holder, missed_at in _LINE.findall(lines.decode("latin-1")):
        entries.pop(key, None)  # The newest entries must come last.
        if holder != _NO_VALUE.holder:
            entries[key] = _Entry(holder, int(missed_at) if missed_at else None)
    return _Content(entries, known.size + len(lines), (known.tail + lines)[-_TAIL_SIZE:])


def _lines(entries: dict[str, _Entry]) -> str:
    lines = []
    for key, (holder, missed_at) in entries.items():
        lines.append(f"{key} {holder}\n" if missed_at is None else f"{key} {holder} {missed_at}\n")
    return "".join(lines)
