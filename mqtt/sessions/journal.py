"""Records how persistent sessions change, so that a broker writes only those changes to its file. No I/O."""


class Changes[Session, Entry]:
    """What has changed since a write. A message that was queued and acknowledged in that time leaves no trace.

    Attributes:
        sessions: the new and changed sessions, by serial number.
        ended: the serial numbers of sessions that have ended.
        added: the new entries of queues, by serial number.
        removed: the serial numbers of older entries that have left their queues.
    """

    def __init__(self) -> None:
        self.sessions: dict[int, Session] = {}
        self.ended: set[int] = set()
        self.added: dict[int, Entry] = {}
        self.removed: set[int] = set()

    def __bool__(self) -> bool:
        return bool(self.sessions or self.ended or self.added or self.removed)

    def end(self, serial: int) -> None:
        """Note that a session has ended."""
        self.sessions.pop(serial, None)
        self.ended.add(serial)

    def remove(self, serial: int) -> None:
        """Note that an entry has left its queue."""
        if self.added.pop(serial, None) is None:
            self.removed.add(serial)


class Journal[Session, Entry]:
    """The unwritten changes of all sessions.

    Attributes:
        last_serial: the highest number that a session, an entry or a batch has.
    """

    def __init__(self) -> None:
        self.changes: Changes[Session, Entry] = Changes()
        self.last_serial = 0

    def next_serial(self) -> int:
        """Return a number that is higher than all earlier ones."""
        self.last_serial += 1
        return self.last_serial

    def take(self) -> Changes[Session, Entry]:
        """Return the changes, and begin to record the next ones."""
        taken = self.changes
        self.changes = Changes()
        return taken

    def put_back(self, earlier: Changes[Session, Entry]) -> None:
        """Reverse `take`, because its changes could not be written."""
        later = self.changes
        earlier.sessions |= later.sessions
        earlier.added |= later.added
        for serial in later.ended:
            earlier.end(serial)
        for serial in later.removed:
            earlier.remove(serial)
        self.changes = earlier
