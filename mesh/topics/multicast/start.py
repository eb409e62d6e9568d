"""Loads the multicast code of a publisher when it has enough subscribers on other machines. Most never do."""

from __future__ import annotations

import logging
from collections.abc import Callable

from covey.messaging.pipe import Pipe

from ..host import TopicHost
from ..publishing.table import TopicTable
from ..publishing.topic import Topic
from ..publishing.writer import Multicast
from . import tuning

_log = logging.getLogger("covey.mesh.topics.multicast")


class FeedStarter:
    """Decides when a publisher begins to watch for busy topics."""

    def __init__(self, host: TopicHost) -> None:
        self._host = host
        self._has_explained = False

    def start(
        self,
        table: TopicTable,
        count_dropped: Callable[[Topic, Pipe, int], None],
        on_room: Callable[[], None],
    ) -> Multicast | None:
        """Return the publisher's `Feeds`, which get these arguments, if there may be enough subscribers for one."""
        if self._host.multicast is False:
            return None
        min_members = tuning.MIN_REMAINING if self._host.multicast else tuning.MIN_MEMBERS
        remote = sum(not pipe.endpoint.startswith("ipc:") for pipe in table.subscribers)
        if remote >= min_members:
            from .feeds import Feeds

            return Feeds(table, self._host, min_members, count_dropped, on_room)
        if remote and not self._has_explained:
            self._has_explained = True
            _log.info("topics are sent over TCP until %d subscribers share a link", min_members)
        return None
