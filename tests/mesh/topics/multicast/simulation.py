"""A feed on a simulated link, without sockets or clocks. One step is a fifth of a tick."""

import random
from collections import deque
from itertools import count

from covey.mesh.topics.log.frames import Join, Key, Leave, Poll, Repair, encode
from covey.mesh.topics.multicast.receiver import FeedReceiver
from covey.mesh.topics.multicast.remote_receiver import RemoteReceiver
from covey.mesh.topics.multicast.sealing import Sealer
from covey.mesh.topics.multicast.sender import FeedSender
from covey.mesh.topics.multicast.tuning import TICK
from covey.mesh.topics.multicast.wire import MAX_DATAGRAM_SIZE

STEP = TICK / 5


def number_of(message):
    return int.from_bytes(message[:4])


class Subscriber:
    """A subscriber with its connection. Like a reader, it ignores the messages that it has already.

    Attributes:
        loss: the share of datagrams that it does not get.
        is_stalled: whether its program has stopped.
        reads_per_step: the system calls with which it reads datagrams.
        lag: the steps that frames take on its connection.
        delivered: the messages that it got.
    """

    def __init__(self, window):
        self.member = self.receiver = None
        self.window = window
        self.loss, self.is_stalled, self.reads_per_step, self.lag = 0.0, False, 1 << 20, 1
        self.delivered, self.failures = [], []
        self.connection, self.socket = deque(), deque()

    def run(self, now):
        """Read both streams, and return the reports."""
        for _ in range(min(len(self.socket), self.reads_per_step)):
            data = self.socket.popleft()
            if self.receiver is not None:
                self.receiver.receive_datagrams(data, MAX_DATAGRAM_SIZE)
                self._deliver(self.receiver.take_frames())
        while self.connection and self.connection[0][0] <= now:
            self._handle(self.connection.popleft()[1])
        return [] if self.receiver is None else [*filter(None, [self.receiver.take_report()])]

    def _handle(self, frame):
        match frame:
            case Join():
                self.receiver = FeedReceiver(frame)
                self.receiver.window = self.window
            case Key():
                self.receiver.handle_key(frame)
            case Repair():
                self.receiver.handle_repair(frame)
            case Poll():
                self.receiver.handle_poll()
            case Leave():
                self.receiver = None
            case _:
                self._deliver([frame])
        if self.receiver is not None:
            self._deliver(self.receiver.take_frames())

    def _deliver(self, messages):
        for message in messages:
            assert number_of(message) <= len(self.delivered), "a message has overtaken an earlier one"
            if number_of(message) == len(self.delivered):
                self.delivered.append(message)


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
        self.published, self.sent = [], []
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
        subscriber.member = RemoteReceiver(next(self._numbers))
        self.sender.add(subscriber.member)
        self._write(subscriber, Join(subscriber.member.id, 1, 7, 7, MAX_DATAGRAM_SIZE))
        if admit:
            self.sender.admit(subscriber.member)

    def dismiss(self, subscriber):
        """End a membership, and rewind as a cursor does."""
        unreported = self.sender.first_unreported(subscriber.member) if subscriber in self.admitted else None
        self.sender.dismiss(subscriber.member)
        subscriber.member = None
        self._write(subscriber, Leave())
        for message in self.published[unreported.after :] if unreported else ():
            self._write(subscriber, message)

    def publish(self, size=1024):
        number = len(self.published)
        message = (number.to_bytes(4) + self.random.randbytes(min(size, 64))).ljust(size, b".")
        self.published.append(message)
        members = self.admitted
        if members:
            self.sender.queue.add(message, number, self.now * STEP)
        for subscriber in self.subscribers:
            if subscriber not in members:
                self._write(subscriber, message)
        self.send()

    def _write(self, subscriber, frame):
        self.wire_bytes += len(frame if isinstance(frame, bytes) else encode(frame))
        subscriber.connection.append((self.now + subscriber.lag, frame))

    def _write_output(self):
        by_member = {subscriber.member: subscriber for subscriber in self.subscribers}
        frames = [*self.sender.output, *((member, Poll(0, [1])) for member in self.sender.silent)]
        self.sender.output.clear()
        self.sender.silent.clear()
        for member, frame in frames:
            if member in by_member:
                self._write(by_member[member], frame)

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
                    self._handle_report(subscriber, report)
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
        if member is not None and member.id == report.receiver_id:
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
            lambda: all(len(subscriber.delivered) >= len(self.published) for subscriber in subscribers)
        )
        self.step(10)
        assert all(subscriber.delivered == self.published for subscriber in subscribers)
        return seconds


def split(data):
    """Return the datagrams of one send."""
    return [data[at : at + MAX_DATAGRAM_SIZE] for at in range(0, len(data), MAX_DATAGRAM_SIZE)]
