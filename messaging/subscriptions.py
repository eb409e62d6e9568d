"""Matches a message's topic against subscribers' prefixes."""

from collections import Counter

from covey.errors import ProtocolError

Topic = bytes | bytearray | memoryview | str
_CACHE_LIMIT = 4096
_MAX_FAST_PATH_PREFIXES = 16
_MAX_TOPICS_PER_PEER = 1_000_000  # enough for applications, too few to exhaust memory


def as_topic(topic: Topic) -> bytes:
    """Return a topic as bytes; text is encoded in UTF-8.

    Raises:
        TypeError: the topic is neither str nor bytes-like.
    """
    if isinstance(topic, str):
        return topic.encode()
    if isinstance(topic, (bytes, bytearray, memoryview)):
        return bytes(topic)
    raise TypeError(f"a topic must be str or bytes-like, not {type(topic).__name__}")


class SubscriptionTable[P]:
    """The topic prefixes that each peer has subscribed to. As in libzmq, duplicates are ignored.

    To match a message, its topic is truncated to each prefix length in use and looked up. The cost depends on the
    number of distinct lengths, not on the number of prefixes.
    """

    def __init__(self) -> None:
        self._peers: dict[bytes, dict[P, None]] = {}
        self._topics: dict[P, set[bytes]] = {}
        self._lengths: Counter[int] = Counter()
        self._order: tuple[int, ...] = ()
        self._max_length = 0
        self._cache: dict[bytes, tuple[P, ...]] = {}

    def __len__(self) -> int:
        return len(self._peers)

    def add(self, topic: bytes, peer: P) -> tuple[bool, bool]:
        """Subscribe a peer; return (whether it is the topic's first peer, whether the topic is new for this peer)."""
        topics = self._topics.setdefault(peer, set())
        if topic in topics:
            return False, False
        topics.add(topic)
        peers = self._peers.get(topic)
        if peers is None:
            self._peers[topic] = {peer: None}
            self._lengths[len(topic)] += 1
            self._reorder()
            return True, True
        peers[peer] = None
        self._cache.clear()
        return False, True

    def remove(self, topic: bytes, peer: P) -> tuple[bool, bool]:
        """Unsubscribe a peer; return (whether it was the topic's last peer, whether it was subscribed)."""
        topics = self._topics.get(peer)
        if topics is None or topic not in topics:
            return False, False
        topics.discard(topic)
        if not topics:
            del self._topics[peer]
        peers = self._peers[topic]
        del peers[peer]
        if peers:
            self._cache.clear()
            return False, True
        del self._peers[topic]
        self._lengths[len(topic)] -= 1
        if not self._lengths[len(topic)]:
            del self._lengths[len(topic)]
        self._reorder()
        return True, True

    def remove_peer(self, peer: P) -> list[bytes]:
        """Remove a peer; return the topics that have no subscribers left."""
        abandoned = []
        for topic in self.topics(peer):
            was_last, _ = self.remove(topic, peer)
            if was_last:
                abandoned.append(topic)
        return abandoned

    def topics(self, peer: P) -> list[bytes]:
        """Return the topics that a peer has subscribed to."""
        return list(self._topics.get(peer, ()))

    def is_subscribed(self, topic: bytes) -> bool:
        """Return whether a peer is subscribed to exactly this topic."""
        return topic in self._peers

    def topics_of(self, peer: P) -> int:
        """Return how many topics a peer has subscribed to."""
        return len(self._topics.get(peer, ()))

    def check_count(self, peer: P) -> None:
        """Check that a peer may add another topic.

        Raises:
            ProtocolError: the peer has reached the limit.
        """
        if self.topics_of(peer) >= _MAX_TOPICS_PER_PEER:
            raise ProtocolError(f"more than {_MAX_TOPICS_PER_PEER} subscriptions from one peer")

    def _reorder(self) -> None:
        self._cache.clear()
        if len(self._order) != len(self._lengths):
            self._order = tuple(sorted(self._lengths))
            self._max_length = self._order[-1] if self._order else 0

    @property
    def everybody(self) -> tuple[P, ...] | None:
        """All subscribers, if the empty prefix is the only subscription; otherwise None."""
        return self.match(b"") if self._order in ((), (0,)) else None

    def match(self, topic: bytes) -> tuple[P, ...]:
        """Return the peers that subscribed to a prefix of `topic`, each once."""
        key = topic[: self._max_length]
        found = self._cache.get(key)
        if found is None:
            found = self._match(key)
            if len(self._cache) >= _CACHE_LIMIT:
                self._cache.clear()
            self._cache[key] = found
        return found

    def _match(self, topic: bytes) -> tuple[P, ...]:
        size = len(topic)
        found: dict[P, None] = {}
        for length in self._order:
            if length > size:
                break
            peers = self._peers.get(topic[:length])
            if peers:
                found.update(peers)
        return tuple(found)


class PrefixSet:
    """A subscriber's own prefixes. A prefix that was added several times must be removed as many times."""

    def __init__(self) -> None:
        self._counts: Counter[bytes] = Counter()
        self._count_by_length: Counter[int] = Counter()
        self._lengths: tuple[int, ...] = ()
        self._fast_prefixes: tuple[bytes, ...] | None = ()

    def __len__(self) -> int:
        return len(self._counts)

    def topics(self) -> list[bytes]:
        """Return the distinct prefixes."""
        return list(self._counts)

    def add(self, topic: bytes) -> bool:
        """Add a prefix; return whether it is new."""
        self._counts[topic] += 1
        if self._counts[topic] > 1:
            return False
        self._count_by_length[len(topic)] += 1
        if self._count_by_length[len(topic)] == 1:
            self._lengths = tuple(sorted(self._count_by_length))
        self._update_fast_path()
        return True

    def remove(self, topic: bytes) -> bool:
        """Undo one `add`; return whether the prefix is gone now, False if it was never there."""
        if topic not in self._counts:
            return False
        self._counts[topic] -= 1
        if self._counts[topic]:
            return False
        del self._counts[topic]
        self._count_by_length[len(topic)] -= 1
        if not self._count_by_length[len(topic)]:
            del self._count_by_length[len(topic)]
            self._lengths = tuple(sorted(self._count_by_length))
        self._update_fast_path()
        return True

    def _update_fast_path(self) -> None:
        """If there are few prefixes, list them for `startswith`, which is faster than slicing and lookup."""
        self._fast_prefixes = tuple(self._counts) if len(self._counts) <= _MAX_FAST_PATH_PREFIXES else None

    @property
    def matches_all(self) -> bool:
        """Whether the set contains the empty prefix."""
        return bool(self._lengths) and self._lengths[0] == 0

    def matches(self, topic: bytes) -> bool:
        """Return whether the set contains a prefix of `topic`."""
        if self._fast_prefixes is not None:
            return topic.startswith(self._fast_prefixes)
        counts = self._counts
        return any(topic[:length] in counts for length in self._lengths if length <= len(topic))
