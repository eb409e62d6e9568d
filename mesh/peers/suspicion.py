"""The stages between a peer's silence and its exit, and the rules by which it is declared dead.

A stage says what the failure detector has tried and learned since the peer's last packet. When the peer becomes evasive
is a matter of time instead, and so is not in the table.

Changes of stage, except to PINGED, are logged at debug level.
"""

import enum
from math import inf
from uuid import UUID

from msgspec import Struct

from covey.discovery.announce.wire import Suspicion
from covey.util.logs import get_logger

_log = get_logger(__name__)


class Stage(enum.StrEnum):
    """How far the check of a peer has come."""

    HEARD = "heard"
    """Nothing is outstanding."""
    PINGED = "pinged"
    """A ping is unanswered."""
    REPORTED = "reported"
    """Another member has reported the peer. It is pinged, and then probed."""
    BRIEF = "brief check"
    """The peer is one of many that were reported at once. It is only pinged, as a second report would settle the
    matter."""
    PROBING = "probing"
    """The peer's port is being probed."""
    SILENT = "port silent"
    """The last probe had no answer: the peer's machine or the route is down."""
    STALLED = "port open"
    """The peer's kernel accepts connections, but its program does not greet: it is stopped or busy."""
    GREETING = "port greets"
    """The peer's program greets on a new connection, so only datagrams or older connections are lost."""
    CLOSED = "port closed"
    """The peer's port refuses connections, or has another owner: its process has ended."""


class Step(enum.StrEnum):
    """The steps that change a `Stage`. A packet from the peer is none: it ends the silence, and resets the stage."""

    PING = "it is pinged"
    REPORT = "it is reported"
    MASS_REPORT = "it is reported in a mass failure"
    PROBE = "its port is probed"
    NO_ANSWER = "the probe has failed"
    ACCEPTED = "its port accepts"
    GREETED = "its port greets"
    REFUSED = "its port refuses"
    BUSY = "it has had its time, but calls are pending"


_HEARD, _PINGED, _REPORTED, _BRIEF, _PROBING, _SILENT, _STALLED, _GREETING, _CLOSED = Stage
# fmt: off
_TRANSITIONS = {
    # from             HEARD      PINGED     REPORTED   BRIEF      PROBING    SILENT    STALLED   GREETING   CLOSED
    Step.PING:        (_PINGED,   _PINGED,   _REPORTED, _BRIEF,    _PROBING,  _SILENT,  _STALLED, _GREETING, _CLOSED),
    Step.REPORT:      (_REPORTED, _REPORTED, _REPORTED, _BRIEF,    _PROBING,  _SILENT,  _STALLED, _GREETING, _CLOSED),
    Step.MASS_REPORT: (_BRIEF,    _BRIEF,    _BRIEF,    _BRIEF,    _PROBING,  _SILENT,  _STALLED, _GREETING, _CLOSED),
    Step.PROBE:       (_PROBING,  _PROBING,  _PROBING,  _PROBING,  _PROBING,  _SILENT,  _STALLED, _GREETING, _CLOSED),
    Step.BUSY:        (_HEARD,    _PINGED,   _REPORTED, _BRIEF,    _PROBING,  _SILENT,  _PROBING, _PROBING,  _CLOSED),
    # The result of a probe overrules all that came before.
    Step.NO_ANSWER:   (_SILENT,) * len(Stage),
    Step.ACCEPTED:    (_STALLED,) * len(Stage),
    Step.GREETED:     (_GREETING,) * len(Stage),
    Step.REFUSED:     (_CLOSED,) * len(Stage),
}
# fmt: on
_COLUMNS = {stage: column for column, stage in enumerate(Stage)}


class Verdict(enum.StrEnum):
    """The rule that declares a peer dead. Only a closed port overrules `expired=`."""

    PORT_CLOSED = "its port is closed"
    PROBES_FAILED = "three probes have failed"
    REPORT_VERIFIED = "other members have reported it, and the remaining probes have failed"
    HUB_REPORT = "its hub has reported it, and it has not refuted that"
    MASS_FAILURE = "two members have reported it in a mass failure, and it ignores pings"
    STALLED = "its port is open, but it has not answered for too long"
    NOT_RECONNECTED = "its connection broke, and was not restored in time"
    TIMED_OUT = "it has been silent for too long, and probes are inconclusive"
    FIXED_TIMEOUT = "the fixed timeout of RFC 36 is over"


class Silence(Struct, eq=False):
    """One silence of a peer: its stage, and the counters and timers that go with it. Times are monotonic seconds."""

    stage: Stage = Stage.HEARD
    verdict: Verdict | None = None

    pings: int = 0
    """The number of unanswered pings."""
    failed_probes: int = 0
    """Consecutive unanswered probes."""
    greetings: int = 0
    """The number of probes that the peer has answered with a greeting."""
    has_stalled: bool = False
    """Whether any probe has found the peer stopped or busy."""

    report: Suspicion | None = None
    """What other members have reported about the peer."""
    reporters: tuple[UUID | str, ...] = ()
    was_reported_by_us: bool = False
    has_hung_up: bool = False
    """Whether the peer's connections to the hubs have ended."""
    broken_at: float = -inf
    """When the peer's connection to this node or to this node's hub broke."""
    indirect_ack_at: float = -inf
    """When another member last heard the peer."""

    deadline: float = inf
    """When the peer is declared dead, however inconclusive the probes are."""
    probe_at: float = inf
    report_stall_at: float = inf

    @property
    def is_open(self) -> bool:
        """Whether the peer's port was open at the last probe."""
        return self.stage is _STALLED or self.stage is _GREETING

    @property
    def is_closed(self) -> bool:
        """Whether the peer's port was closed at the last probe."""
        return self.stage is _CLOSED

    def take(self, step: Step, uuid: UUID) -> None:
        """Change `stage` as `_TRANSITIONS` prescribes for a step."""
        stage = _TRANSITIONS[step][_COLUMNS[self.stage]]
        # PINGED is not logged, because neighbours are pinged every second.
        if stage is not self.stage and stage is not _PINGED:
            _log.debug("%s: suspicion %s -> %s: %s", uuid, self.stage, stage, step)
        self.stage = stage
        self.has_stalled |= stage is _STALLED
