"""What happened in a scenario: its readable history, its violations, and a digest that identifies the run."""

import logging
import traceback
import zlib

from ..world.loop import PROCESS
from ..world.sockets import UNIX


class Timeline(logging.Handler):
    """Also handles covey's log. The log is not part of the digest, so that its level does not change that.

    Attributes:
        violations: the first description of each violated invariant.
        accepted: the same for each kind of disagreement that the manual admits.
        warned: the names of the processes that have logged a warning, other than that their mesh is open.
        uncounted: the process, pattern and publisher of each warning that a subscription cannot count all its losses.
    """

    def __init__(self, world, folder, *, prints, prints_packets=False):
        super().__init__()
        self.violations = {}
        self.accepted = {}
        self.warned = set()
        self.uncounted = set()
        self.digest = 0
        self._world = world
        self._folder = str(folder)
        self._prints = prints
        self._prints_packets = prints_packets
        world.network.taps.append(self._note_packet)

    def note(self, text):
        self.digest = zlib.crc32(f"{self._world.now:.6f} {text}".encode(), self.digest)
        self.show(text)

    def show(self, text):
        if self._prints:  # The folder has another name in every run.
            print(f"{self._world.now:9.4f} {text.replace(self._folder, '~')}")

    def violation(self, invariant, detail):
        self.note(f"VIOLATION of {invariant}: {detail}")
        self.violations.setdefault(invariant, f"at {self._world.now:.1f} s, {detail}")

    def accept(self, kind, detail):
        self.note(f"ACCEPTED ({kind}): {detail}")
        self.accepted.setdefault(kind, f"at {self._world.now:.1f} s, {detail}")

    def emit(self, record):
        process = PROCESS.get()
        name = process.name if process else "-"
        if self._prints:
            self.show(f"    {name} {record.levelname} {record.name}: {self.format(record)}")
        if record.levelno >= logging.WARNING and "is open and unprotected" not in record.getMessage():
            self.warned.add(name)
        if "than it counts as missed" in str(record.msg):
            self.uncounted.add((name, *record.args))
        if record.levelno >= logging.ERROR and record.exc_info:
            self.error(name, record.exc_info[1])
        elif record.levelno >= logging.ERROR:
            self.violation("errors", f"{name} logs {record.getMessage()!r}")

    def error(self, name, error):
        while isinstance(error, BaseExceptionGroup):
            error = error.exceptions[0]
        frames = traceback.extract_tb(error.__traceback__)
        where = f" in {frames[-1].name}, {frames[-1].filename}:{frames[-1].lineno}" if frames else ""
        self.violation("errors", f"{name}: {error!r}{where}")
        self.show("".join(traceback.format_exception(error)))

    def _note_packet(self, packet):
        if packet.source[0] != UNIX:  # Those may carry the number of a real descriptor, for shared memory.
            self.digest = zlib.crc32(packet.data[:64], self.digest)
        if self._prints_packets:
            self.show(f"        {packet.process.name if packet.process else packet.sender.name}: {packet}")
