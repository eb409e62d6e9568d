"""A model of a single MQTT broker: who must receive what. It shares no code with covey's broker."""

from dataclasses import dataclass, field
from typing import NamedTuple


class Message(NamedTuple):
    topic: str
    payload: bytes
    qos: int
    retain: bool = False


@dataclass
class Session:
    version: int
    is_persistent: bool
    is_connected: bool = True
    will: Message | None = None
    filters: dict[str, int] = field(default_factory=dict)
    """The QoS of each ordinary subscription."""
    groups: dict[tuple[str, str], int] = field(default_factory=dict)
    """The QoS of each shared one, by group and filter."""
    due: list[Message] = field(default_factory=list)
    """What the client must receive: now if it is connected, and otherwise when it returns."""


@dataclass
class Job:
    """A message for a shared subscription. One of the `candidates` must receive it, and nobody else."""

    group: tuple[str, str]
    payload: bytes
    candidates: dict[str, int]
    """The QoS with which each client would receive it."""
    is_queued: bool
    may_be_lost: bool


def matches(name, topic):
    wanted = name.split("/")
    levels = topic.split("/")
    if wanted[-1] == "#":
        wanted.pop()
        levels = levels[: len(wanted)]
    return len(wanted) == len(levels) and all(a in ("+", b) for a, b in zip(wanted, levels, strict=True))


class Model:
    """MQTT 5 clients subscribe with "retain as published".

    Attributes:
        retained: the messages that clients have retained.
        kept: those that a program keeps. Each replaces an older retained message for good, yields to a newer one,
            and is released after a deletion.
        states: all messages that were ever retained, or registered as wills.
    """

    def __init__(self):
        self.sessions: dict[str, Session] = {}
        self.retained: dict[str, Message] = {}
        self.kept: dict[str, Message] = {}
        self.states: list[Message] = []
        self.jobs: list[Job] = []
        self._current: dict[str, Message] = {}

    def connect(self, client, version, *, is_clean, is_persistent, will, has_moved=False):
        """Return whether the session is present. The will of a client that moves to another broker is not sent."""
        former = self.sessions.get(client)
        continues = former is not None and former.is_persistent and not is_clean
        if former is not None and former.is_connected:
            self.disconnect(client, sends_will=not (continues or has_moved))
        if not continues:
            self.end(client)
        session = self.sessions.setdefault(client, Session(version, is_persistent))
        session.is_persistent = is_persistent
        session.is_connected = True
        session.will = will
        self.states += [will] if will else []
        return continues

    def disconnect(self, client, *, sends_will):
        session = self.sessions[client]
        will = session.will
        session.will = None
        session.is_connected = False
        if not session.is_persistent:
            self.end(client)
        if will is not None and sends_will:
            self.publish(will)

    def end(self, client):
        """Delete a session without a connection."""
        self.sessions.pop(client, None)
        for job in self.jobs:
            job.may_be_lost |= job.is_queued and client in job.candidates

    def subscribe(self, client, name, qos, group=""):
        session = self.sessions[client]
        if group:
            session.groups[group, name] = qos
            return
        session.filters[name] = qos
        session.due += [message._replace(qos=min(qos, message.qos)) for message in self.current(name)]

    def unsubscribe(self, client, name, group=""):
        session = self.sessions[client]
        if group:
            del session.groups[group, name]
        else:
            del session.filters[name]

    def current(self, name="#"):
        """Return the messages that a new subscriber gets."""
        return [message for topic, message in self._current.items() if matches(name, topic)]

    def publish(self, message, *, by_program=False):
        if message.retain:
            self._retain(message, self.kept if by_program else self.retained)
            if by_program:
                self.retained.pop(message.topic, None)
        for session in self.sessions.values():
            levels = [qos for name, qos in session.filters.items() if matches(name, message.topic)]
            if levels and ((qos := min(max(levels), message.qos)) or session.is_connected):
                session.due.append(message._replace(qos=qos, retain=message.retain and session.version == 5))
        for group in {group for session in self.sessions.values() for group in session.groups}:
            if matches(group[1], message.topic):
                self._share(group, message)

    def _retain(self, message, table):
        topic = message.topic
        self.states.append(message)
        if message.payload:
            table[topic] = self._current[topic] = message
            return
        table.pop(topic, None)
        self._current.pop(topic, None)
        self.kept.pop(topic, None)

    def _share(self, group, message):
        members = {client: session for client, session in self.sessions.items() if group in session.groups}
        connected = {client: session for client, session in members.items() if session.is_connected}
        levels = {
            client: min(session.groups[group], message.qos)
            for client, session in (connected or members).items()
        }
        is_queued = not connected
        self.jobs.append(Job(group, message.payload, levels, is_queued, is_queued and 0 in levels.values()))
