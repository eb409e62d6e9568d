"""A feed on a simulated link, without sockets or clocks. One step is a fifth of a tick."""

from __future__ import annotations

import random
from collections import deque
from itertools import count

from covey.mesh.topics.multicast.member import Member
from covey.mesh.topics.multicast.receiver import FeedReceiver
from covey.mesh.topics.multicast.sealing import Sealer
from covey.mesh.topics.multicast.sender import FeedSender
from covey.mesh.topics.multicast.tuning import TICK
from covey.mesh.topics.multicast.wire import MAX_DATAGRAM_SIZE, Report
from covey.mesh.topics.publishing.topic import Topic
from covey.mesh.topics.wire import Kind
from covey.transports.link import message_size

STEP = TICK / 5
_TOPIC = Topic("t", b"t")


class Subscriber:
    """A subscriber with its connection.

    Attributes:
        loss: the share of datagrams that it does not get.
        is_stalled: whether its program has stopped.
        reads_per_step: the system calls with which it reads datagrams.
        lag: the steps that frames take on its connection.
        expected, delivered: the frames that were written for it, and those that it got.
    """

    def __init__(self, window):
        self.member = self.receiver = None
        self.window = window
        self.loss, self.is_stalled, self.reads_per_step, self.lag = 0.0, False, 1 << 20, 1
        self.expected, self.delivered, self.failures = [], [], []
        self.connection, self.socket = deque(), deque()
        self.urgent_until = 0

    def write(self, frame, now, *, is_urgent=False):
        if is_urgent:
            self.connection.insert(self.urgent_until, (now + self.lag, frame))
            self.urgent_until += 1
        else:
            self.connection.append((now + self.lag, frame))
            if frame == bytes((Kind.STOP,)):
                self.urgent_until = len(self.connection)

    def run(self, now):
        """Read both streams, and return the reports."""
        reports = []
        for _ in range(min(len(self.socket), self.reads_per_step)):
            data = self.socket.popleft()
            if self.receiver is not None:
                self.receiver.receive_datagrams(data, MAX_DATAGRAM_SIZE)
        while self.connection and self.connection[0][0] <= now:
            frame = self.connection.popleft()[1]
            self.urgent_until = max(0, self.urgent_until - 1)
            if isinstance(frame, bytes) and frame[0] == Kind.OFFER:
                self.receiver = FeedReceiver(frame)
                self.receiver.window = self.window
            elif self.receiver is None:
                self.delivered.append(frame)
            else:
                self.receiver.receive_frame(frame)
                if self.receiver.is_stopped:
                    self.delivered += self.receiver.take_frames()
                    self.receiver = None
        if self.receiver is not None:
            self.delivered += self.receiver.take_frames()
            reports += filter(None, [self.receiver.take_report()])
        return reports


class Simulation:
    """A publisher with one feed.

    Attributes:
        reordering: the share of sends whose datagrams are shuffled and repeated.
        sent: everything that was multicast.
        wire_bytes: the bytes of those datagrams and of all frames.
    """

    def __init__(self, subscribers=4, *, seed=0, is_protected=True, window=2048):
        self.random = random.Random(seed)
        self.sender = FeedSender(
            7, MAX_DATAGRAM_SIZE, Sealer(self.random.randbytes) if is_protected else None
        )
        self.subscribers = [Subscriber(window) for _ in range(subscribers)]
        self.reordering = 0.0
        self.sent = []
        self.now = self.wire_bytes = self._ticks = self._tick_at = 0
        self._numbers = count(1)

    def start(self):
        """Let all subscribers enter the feed."""
        for subscriber in self.subscribers:
            self.offer(subscriber)
        self.run_until(lambda: len(self.admitted) == len(self.subscribers))
        return self

    @property
    def admitted(self):
        return [
            subscriber
            for subscriber in self.subscribers
            if subscriber.member and subscriber.member.first_frame is not None
        ]

    def offer(self, subscriber, *, admit=False):
        subscriber.member = Member(next(self._numbers))
        self.sender.offer(subscriber.member)
        if admit:
            self.sender.admit(subscriber.member)
        self._write_output()

    def dismiss(self, subscriber):
        self.sender.dismiss(subscriber.member, self.sender.unacknowledged(subscriber.member))
        self._write_output()
        subscriber.member = None

    def message(self, size):
        return _TOPIC.frame(next(self._numbers), 0, self.random.randbytes(min(size, 64)).ljust(size, b"."))

    def publish(self, size=1024, *, only=None):
        """Publish to all subscribers, or to `only` those."""
        frame = self.message(size)
        members = self.admitted if only is None else []
        if members:
            self.sender.write(frame, 1, self.now * STEP)
        for member in self.subscribers if only is None else only:
            member.expected.append(frame)
            if member not in members:
                if member.member is not None:
                    self.sender.before_direct(member.member)
                self._write_output()
                self._write(member, frame)
        self.send()

    def _write(self, subscriber, frame, *, is_urgent=False):
        self.wire_bytes += message_size(frame)
        subscriber.write(frame, self.now, is_urgent=is_urgent)

    def _write_output(self):
        by_member = {subscriber.member: subscriber for subscriber in self.subscribers}
        while self.sender.output:
            member, frame, is_urgent, _ = self.sender.output.popleft()
            self._write(by_member[member], frame, is_urgent=is_urgent)

    def send(self):
        while (data := self.sender.next_datagrams()) is not None:
            self.sent.append(data)
            self.wire_bytes += len(data)
            self.multicast(data)
        self._write_output()
        if not self._ticks and self.sender.needs_ticks:
            self._ticks = self.sender.ticks_to_sleep
            self._tick_at = self.now + 5 * self._ticks

    def multicast(self, data):
        datagrams = split(data)
        for subscriber in self.subscribers:
            kept = (
                [datagram for datagram in datagrams if self.random.random() >= subscriber.loss]
                if subscriber.loss
                else datagrams
            )
            if self.reordering and self.random.random() < self.reordering:
                for datagram in kept * 2:
                    subscriber.socket.insert(self.random.randint(0, len(subscriber.socket)), datagram)
            elif len(subscriber.socket) < subscriber.window:
                subscriber.socket += [data] if len(kept) == len(datagrams) else kept

    def step(self, steps=1):
        for _ in range(steps):
            self.now += 1
            for subscriber in self.subscribers:
                for report in [] if subscriber.is_stalled else subscriber.run(self.now):
                    self._handle_report(subscriber, Report.decode(report))
            if self._ticks and self.now >= self._tick_at:
                self.sender.tick(self._ticks)
                self._ticks = 0
            for subscriber in self.subscribers:
                if subscriber.member is not None and subscriber.member.failure is not None:
                    subscriber.failures.append(subscriber.member.failure)
                    self.dismiss(subscriber)
            self.send()

    def _handle_report(self, subscriber, report):
        member = subscriber.member
        if member is not None and member.id == report.member:
            self.sender.handle_report(member, report)
            if member.is_reached and member.first_frame is None and member.failure is None:
                self.sender.admit(member)
            self._write_output()

    def stream(self, messages, size=1024, *, steps=2):
        """Publish messages at a steady rate."""
        for _ in range(messages):
            self.publish(size)
            self.step(steps)

    def run_until(self, condition, seconds=10.0):
        """Run until a condition holds, and return the simulated seconds that this took."""
        began = self.now
        while not condition():
            assert (self.now - began) * STEP < seconds, "the simulation is stuck"
            self.step()
        return (self.now - began) * STEP

    def finish(self, subscribers=None):
        """Run until subscribers have everything, check that it is right, and return the seconds that it took."""
        subscribers = subscribers or self.subscribers
        seconds = self.run_until(
            lambda: all(len(subscriber.delivered) >= len(subscriber.expected) for subscriber in subscribers)
        )
        self.step(10)
        assert all(subscriber.delivered == subscriber.expected for subscriber in subscribers)
        return seconds


def split(data):
    """Return the datagrams of one send."""
    return [data[at : at + MAX_DATAGRAM_SIZE] for at in range(0, len(data), MAX_DATAGRAM_SIZE)]
