"""Loads the multicast code of a publisher when it has enough subscribers on other machines. Most never do."""

from covey.util.logs import get_logger

from ...members.interface import Members
from ..log.log import Log
from ..publishing.batching import CountedTopic
from ..publishing.xpub import Multicast
from . import tuning

_log = get_logger("covey.mesh.topics.multicast")


class Threshold:
    """Decides when a publisher begins to watch for busy topics."""

    def __init__(self, host: Members) -> None:
        self._host = host
        self._has_explained = False

    def start(self, log: Log[CountedTopic], remote: int) -> Multicast | None:
        """Return the feeds of a log, if this many connections to other machines may be enough for one."""
        if self._host.multicast is False:
            return None
        min_receivers = tuning.MIN_REMAINING if self._host.multicast else tuning.MIN_RECEIVERS
        if remote >= min_receivers:
            from .choice import FeedChoice

            return FeedChoice(log, self._host, min_receivers)
        if remote and not self._has_explained:
            self._has_explained = True
            _log.info("topics are sent over TCP until %d subscribers share a link", min_receivers)
        return None
