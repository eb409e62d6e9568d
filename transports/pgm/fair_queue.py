"""A queue in which requesters take turns, so that one receiver's backlog does not delay the repairs of the others."""


class FairQueue:
    """Requested numbers, in request order for each requester. Serving a number satisfies all who have requested it."""

    def __init__(self, limit: int) -> None:
        """Hold at most `limit` requests."""
        self._room = limit
        self._queues: dict[str, dict[int, None]] = {}
        """The numbers of each requester; it is the first one's turn."""
        self._requesters: dict[int, list[str]] = {}

    def __len__(self) -> int:
        return len(self._requesters)

    def add(self, number: int, requester: str) -> bool:
        """Queue a request; return False if this requester has made it already, or if the queue is full."""
        if not self._room or number in self._queues.get(requester, ()):
            return False
        self._room -= 1
        self._queues.setdefault(requester, {})[number] = None
        self._requesters.setdefault(number, []).append(requester)
        return True

    def next_turn(self) -> int | None:
        """Return the oldest number of the next requester, or None. It stays queued until `remove` is called."""
        if not self._queues:
            return None
        requester = next(iter(self._queues))
        queue = self._queues.pop(requester)
        self._queues[requester] = queue
        return next(iter(queue))

    def remove(self, number: int) -> None:
        """Remove all requests for a queued number."""
        for requester in self._requesters.pop(number):
            self._room += 1
            queue = self._queues[requester]
            del queue[number]
            if not queue:
                del self._queues[requester]
