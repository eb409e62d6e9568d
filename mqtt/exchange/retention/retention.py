"""A broker's retained messages, and the parts that change them.

A topic's value reaches a broker from its own clients, as a statement of another broker, and as a kept value or last
words from the mesh, in any order. `docs/internals/ordering.md` lists the rules that decide which is current.
"""

import time
from collections.abc import Callable, Iterable
from uuid import UUID

from msgspec.structs import replace

from covey.mesh.topics.state.dates import SAME_TIME
from covey.util.logs import get_logger

from ...protocol.messages import Batch
from ...protocol.packets import QUOTA, PacketRefused
from ...protocol.properties import is_well_formed
from ...sessions.accounting import Accounts
from ...sessions.router import Router
from ..mesh import MeshLink
from ..times import Date, Timestamp
from .brokers import Brokers
from .deliveries import Deliveries
from .ownership import Ownership
from .predecessors import Predecessor
from .presumed_wills import PresumedWills
from .program_values import ProgramValues
from .ranking import Ranking
from .replication import Replication
from .retained import Dating, RestoredMessage, RetainedMessages
from .retained_dates import RetainedDates
from .retention_state import RetentionState
from .reversals import Reversals
from .statements import Retained
from .wills import ClientWills

_log = get_logger(__name__)


class Retention:
    """Applies the changes of this broker's clients and of its file, and wires up this package's other classes.

    Args:
        uuid: the uuid of this broker's node.
        brokers: the other brokers.
        router: delivers messages to the clients.
        mesh: keeps values and last words in the mesh.
        accounts: the broker's counters.
        lifetime: seconds after which retained messages are deleted.
        write: flushes the pending packets.

    Attributes:
        messages: the retained messages. Only this class and its parts change them.
        dates: the dates of the messages by the present clock.
        wills: the wills of this broker's clients.
        deliveries: decides which subscribers need a value.
        ranking: keeps the messages in the mesh, and compares them with its values.
        ownership: adopts messages, and states them for other brokers.
        replication: applies the statements of other brokers.
        presumed_wills: applies the wills of brokers that are gone.
        program_values: applies what programs and keepers say.
    """

    def __init__(
        self,
        uuid: UUID,
        brokers: Brokers,
        router: Router,
        mesh: MeshLink,
        accounts: Accounts,
        *,
        lifetime: float,
        write: Callable[[], None],
    ) -> None:
        self._uuid = uuid
        self._brokers = brokers
        self._mesh = mesh
        self._reversals = Reversals()
        self.messages = RetainedMessages(lifetime, on_evicted=mesh.release)
        self.dates = RetainedDates(self.messages, self._follow_step)
        self.wills = ClientWills(mesh, brokers.broadcast)
        shared = RetentionState(
            uuid,
            brokers,
            router,
            mesh,
            accounts,
            write,
            self.messages,
            self.dates,
            self._reversals,
            self.wills,
        )
        self.deliveries = Deliveries(shared)
        self.ranking = Ranking(shared)
        self.ownership = Ownership(shared, self.ranking)
        self.replication = Replication(shared, self.deliveries, self.ranking, self.ownership)
        self.presumed_wills = PresumedWills(shared, self.deliveries, self.ranking, self.ownership)
        self.program_values = ProgramValues(
            shared, self.deliveries, self.ranking, self.ownership, self.presumed_wills
        )

    def retain(self, batch: Batch) -> None:
        """Retain a client's message, or clear its topic if it is empty. The caller then publishes it.

        Raises:
            PacketRefused: there is no room.
        """
        self.dates.follow_clock()
        topic = batch.topic
        at = self.messages.now(topic)
        sent = Date(time.time())
        if not batch.payloads[-1]:
            self.messages.clear(topic, at, sent)
        elif self.messages.has_room(batch):
            self.messages.put(batch, at, self._uuid, dating=Dating(sent), is_own=True)
        else:
            raise PacketRefused(QUOTA, "there is no room for more retained messages")
        self.deliveries.note_retained(batch, at)
        statement = replace(Retained.of(batch, at, sent), timestamp=self._mesh.timestamp())
        self.replication.record_change(statement, self._uuid, sent)
        self._brokers.broadcast(statement)

    def restore(self, stored: Iterable[RestoredMessage]) -> None:
        """Retain the messages from a file, without keeping them in the mesh. The limits apply only to later ones."""
        # The oldest tombstone must come first, because they are evicted in that order.
        for batch, at, dating, presumed_dead in sorted(stored, key=lambda message: message.at):
            if not is_well_formed(batch):
                _log.warning(
                    "the stored message on %r is not valid in MQTT, and is left out", batch.topic[:80]
                )
                continue
            self.dates.note_recorded(batch.topic, dating.sent)
            if not self.messages.predecessors.encode(batch.topic):
                # Version 2 of the file stores no predecessors.
                own = Predecessor.of_message(self._uuid, Timestamp(0), at, batch.payloads[0])
                self.messages.predecessors.add(batch.topic, own)
            for author in self.messages.predecessors.dead_authors(batch.topic):
                self._reversals.note_death(batch.topic, author)
            if batch.payloads[0]:
                self.messages.put(
                    batch, at, self._uuid, dating=dating, is_own=True, presumed_dead=presumed_dead
                )
            else:
                self.messages.clear(batch.topic, at, dating.sent)

    def expire(self) -> None:
        """Delete expired retained messages, and notice a step of the clock and the return of programs."""
        self.dates.follow_clock()
        self.program_values.withdraw_false_deaths()
        for message in self.messages.ended():
            topic = message.batch.topic
            # Only the owner has the value in the mesh, so it alone withdraws it and announces a tombstone.
            if message.owner != self._uuid:
                self.messages.remove(topic)
                continue
            at = self.messages.now(topic)
            # Keepers may also have the message from an earlier run of this broker. A deletion that is dated just after
            # the message ends those copies, and no newer value.
            deleted_at = Date(message.dating.sent + SAME_TIME)
            self.ownership.forget(topic)
            self.ownership.clear(topic, at, deleted_at)
            self._brokers.broadcast(Retained.tombstone(topic, at, deleted_at))

    def _follow_step(self, step: float) -> None:
        self.deliveries.follow_step(step)
        self._reversals.follow_step(self.dates, step)
        self.ranking.follow_step(step)
        self._brokers.clock_changed()
