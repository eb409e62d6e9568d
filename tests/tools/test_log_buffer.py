"""A daemon's log, when its reader stalls or its disk is full."""

import errno
import io
import threading

from covey.tools.log_buffer import MAX_BUFFERED, LogBuffer
from tests.waiting import blocking_until


class Disk(io.RawIOBase):
    def __init__(self, room=1 << 30):
        self.room, self.data, self.refusals = room, b"", 0
        self.is_ready = threading.Event()
        self.buffer = self

    def write(self, data):
        self.is_ready.wait()
        if not self.room:
            self.refusals += 1
            raise OSError(errno.ENOSPC, "full")
        taken = bytes(data[: self.room])
        self.room -= len(taken)
        self.data += taken
        return len(taken)


def test_lines_for_a_stalled_reader_are_delivered_or_counted():
    log = LogBuffer(disk := Disk())
    for _ in range(3000):
        log.write(b"x" * 1023 + b"\n")
    disk.is_ready.set()
    blocking_until(lambda: b"dropped" in disk.data)
    log.finish()
    *lines, notice = disk.data.splitlines()
    assert len(lines) == MAX_BUFFERED // 1024
    assert notice.startswith(b"covey: %d lines were dropped" % (3000 - len(lines)))


def test_a_full_disk_is_reported_when_it_has_room_again():
    log = LogBuffer(disk := Disk(room=6))
    disk.is_ready.set()
    for line in (b"one\n", b"three\n", b"four\n"):
        log.write(line)
    blocking_until(lambda: disk.refusals == 2)
    disk.room = 1000
    log.write(b"five\n")
    blocking_until(lambda: b"dropped" in disk.data)
    log.finish()
    assert disk.data.startswith(b"one\nth\nfive\ncovey: 2 lines were dropped")
