"""Runs a log, its multiplexers and their readers under random faults, and compares them with what was published."""

import random
from collections import deque
from itertools import count

from covey.mesh.topics.log import batch as batch_module
from covey.mesh.topics.log import cursor as cursor_module
from covey.mesh.topics.log import log as log_module
from covey.mesh.topics.log import recent
from covey.mesh.topics.log.batch import EARLIER, FORGET, Reason, Retention, read_columns
from covey.mesh.topics.log.catch_up import Start
from covey.mesh.topics.log.cursor import CursorOwner
from covey.mesh.topics.log.frames import Ack, Data, Poll
from covey.mesh.topics.log.log import Log
from covey.mesh.topics.log.multiplexer import Multiplexer
from covey.mesh.topics.log.reader import Gap, Reader, read_reply
from covey.mesh.topics.log.topic import Topic
from covey.mesh.topics.pattern import TopicPattern
from covey.mesh.topics.properties import WAITED

NAMES = ["a/1", "a/2", "b/1", "b/2", "c"]
ACTIONS = {
    "publish": 30, "flush": 15, "carry": 30, "subscribe": 3, "reconnect": 2, "disconnect": 1, "exit": 1,
    "repeat_frame": 3, "forget": 1,
}  # fmt: skip


class Program:
    """A subscription, with what its application sees."""

    def __init__(self, number, pattern, began, lookback, *, latest, max_age):
        self.id = number
        self.pattern = TopicPattern(pattern)
        self.began = began
        self.lookback = lookback
        self.latest = latest
        self.max_age = max_age
        self.reader = Reader()
        self.events = []
        """Gaps, and the topic, time, flags and data of messages."""
        self.held_since = None
        """Since when its present cursor exists."""
        self.floor = 0
        """That of the log when it got its numbers."""

    def take(self, after, until, columns):
        rows = [*zip(columns.names(), columns.times, columns.all_flags(), columns.data, strict=True)]
        for step in self.reader.take(after, until, columns):
            self.events += [step] if isinstance(step, Gap) else rows[step]


class Wire:
    """A connection: two ordered streams, each of which may end after any frame."""

    is_local = False
    max_frame_bytes = 0

    def __init__(self, run, node):
        self.run = run
        self.node = node
        self.attempt = next(run.attempts)
        self.down = deque()
        self.up = deque()
        self.multiplexer = Multiplexer(self, run.log.now)
        self.multiplexer.has_window = run.random.random() < 0.7
        for program in node.programs.values():
            program.reader.discard_pieces()
            self.open(program)

    def open(self, program):
        start = Start(program.began, program.lookback, program.reader.position, program.reader.has_numbers)
        self.up.append((program, start))

    def is_blocked(self):
        return len(self.down) > self.run.kernel_frames

    def write(self, frame):
        self.down.append(frame)

    def flush(self):
        pass

    def is_still_sending(self, _size):
        return False

    def carry(self, down, up):
        for _ in range(min(down, len(self.down))):
            self.receive(self.down.popleft())
        for _ in range(min(up, len(self.up))):
            self.answer(self.up.popleft())
        self.multiplexer.send()

    def receive(self, message):
        first, *large = [message] if isinstance(message, bytes) else message
        frame = read_reply(first)
        programs = self.node.programs
        if isinstance(frame, Poll):
            self.up.append(
                Ack(frame.time, {one: programs[one].reader.position for one in frame.subscriptions})
            )
            return
        piece = large[0] if large else frame.piece
        is_whole = len(piece) == frame.total
        if is_whole:
            self.run.frames.append((self, message))
        elif self is not self.node.wires[-1]:
            return  # A subscriber assembles only the pieces of its newest connection.
        for number, after in frame.after.items():
            pieces = [piece] if is_whole else programs[number].reader.assemble(frame, piece)
            if pieces is not None:
                programs[number].take(after, frame.until, read_columns(frame.head, b"".join(pieces)))

    def answer(self, request):
        node = self.node
        if self.attempt < node.attempt:
            return
        node.attempt = self.attempt
        if isinstance(request, Ack):
            self.multiplexer.handle_ack(request, node.owner.cursors)
            return
        program, start = request
        log = self.run.log
        cursor = node.owner.cursors.get(program.id)
        if cursor is None:
            options = {"position": start.position, "latest": program.latest, "max_age": program.max_age}
            cursor = log.add_cursor(node.owner, program.id, **options)
            for batch in log.catch_up(node.owner, program.pattern, start):
                cursor.append(batch)
            log.follow(cursor, program.pattern)
            program.held_since = log.now()
            if not start.has_numbers:
                program.floor = log.recent.floor
        cursor.acknowledge(start.position)
        cursor.attach(self.multiplexer)


class Node:
    def __init__(self, run):
        self.owner = CursorOwner()
        self.programs = {}
        self.attempt = 0
        self.wires = [Wire(run, self)]


class Run:
    """One seed."""

    def __init__(self, seed, monkeypatch):
        self.random = random.Random(seed)
        pick = self.random.choice
        monkeypatch.setattr(cursor_module, "MAX_QUEUED_BYTES", pick([3000, 60_000, 10**7]))
        monkeypatch.setattr(cursor_module, "MAX_QUEUED_BATCHES", pick([4, 30, 1000]))
        monkeypatch.setattr(batch_module, "MAX_BATCH_BYTES", pick([100, 100_000]))
        monkeypatch.setattr(recent, "MAX_RECENT_BYTES", pick([1000, 30_000, 10**7]))
        monkeypatch.setattr(recent, "_MAX_DECODED_ROWS", seed % 2 * 1000)
        self.evicts = self.random.random() < 0.2
        monkeypatch.setattr(log_module, "_MAX_TOPICS", 3 if self.evicts else 100)
        self.kernel_frames = pick([0, 3, 1000])
        self.speed = pick([1, 3, 20])
        self.time = 10**9
        self.log = Log(lambda: self.time, Topic)
        self.attempts = count(1)
        self.frames = deque(maxlen=5)
        self.published = {name: [] for name in NAMES}
        self.deleted_at = {}
        self.nodes = [Node(self) for _ in range(self.random.randint(1, 2))]
        self.programs = []
        self.has_exited = False
        self.is_final = self.random.random() < 0.2

    def explore(self):
        for _ in range(self.random.randint(50, 300)):
            self.time += self.random.randint(0, 50) * 10**6
            (action,) = self.random.choices([*ACTIONS], [*ACTIONS.values()])
            getattr(self, action)(self.random.choice(self.nodes))
            self.check_queues()
        self.finish()
        for program in self.programs:
            self.check(program)

    def publish(self, _node):
        pick = self.random.choice
        for _ in range(pick([1, 1, 8])):
            name = pick(NAMES)
            flags = WAITED if self.random.random() < 0.05 else 0
            data = self.random.randbytes(pick([0, 5, 30, 600, 600, 20_000]))
            keep = 0 if self.evicts else pick([0, 0, 0, 1, 3])
            time = self.log.publish(self.log.topic(name), flags, data, keep)
            self.published[name].append((time, data, flags))

    def forget(self, _node):
        name = self.random.choice(NAMES)
        self.deleted_at[name] = self.log.forget(self.log.topic(name))

    def flush(self, _node):
        self.log.flush()

    def carry(self, node):
        self.random.choice(node.wires).carry(self.random.randint(0, self.speed), self.random.randint(0, 2))

    def subscribe(self, node):
        pick = self.random.choice
        program = Program(
            len(self.programs), pick(["", "a/", "a/1", "b/"]), self.log.now(), pick([0, 0, 300 * 10**6]),
            latest=self.random.random() < 0.2, max_age=pick([0, 0, 0, 400 * 10**6]),
        )  # fmt: skip
        self.programs.append(program)
        node.programs[program.id] = program
        node.wires[-1].open(program)

    def reconnect(self, node):
        """Change the route. The old connection goes on delivering, late."""
        node.wires = [node.wires[-1], Wire(self, node)]

    def disconnect(self, node):
        for cursor in node.owner.cursors.values():
            cursor.attach(None)
        node.wires = [Wire(self, node)]

    def exit(self, node):
        self.has_exited = True
        self.frames.clear()
        for cursor in [*node.owner.cursors.values()]:
            self.log.remove_cursor(cursor)
        node.wires = [Wire(self, node)]

    def repeat_frame(self, _node):
        """Deliver a frame again, or one that is not due yet, as multicast may."""
        for wire in (node.wires[-1] for node in self.nodes):
            if wire.down and self.random.random() < 0.5:
                early = self.random.choice(wire.down)
                frame = read_reply(early) if isinstance(early, bytes) else None
                if isinstance(frame, Data) and len(frame.piece) == frame.total:
                    wire.receive(early)
        if self.frames:
            wire, message = self.random.choice(self.frames)
            wire.receive(message)

    def check_queues(self):
        for node in self.nodes:
            cursors = node.owner.cursors.values()
            loose = [one for cursor in cursors for one in cursor.unsent if one.retention is Retention.LOOSE]
            sizes = {id(batch): batch.size for batch in loose}
            assert node.owner.loose_bytes == sum(sizes.values()), "the size of the queue"
            for cursor in cursors:
                positions = [batch.until for batch in (*cursor.sent, *cursor.unsent)]
                assert positions == sorted(set(positions)), "positions increase"

    def finish(self):
        self.log.flush()
        for node in self.nodes:
            del node.wires[:-1]
            wire = node.wires[0]
            wire.carry(0, len(wire.up))
            for cursor in node.owner.cursors.values() if self.is_final else ():
                cursor.compact(Reason.MISSED, self.log.now(), is_final=True)
            for _ in range(5000):
                if not any(cursor.sent or cursor.unsent for cursor in node.owner.cursors.values()):
                    break
                wire.multiplexer.poll(node.owner.cursors.values())
                wire.carry(100, 100)
            else:
                raise AssertionError("a flush never ends")

    def check(self, program):
        times = [event[1] for event in program.events if not isinstance(event, Gap)]
        assert times == sorted(set(times)), "in order across topics, and at most once"
        for name, published in self.published.items():
            events = [
                event for event in program.events if name == (event.name if type(event) is Gap else event[0])
            ]
            if not program.pattern.matches(name.encode()):
                assert not events, "a topic that does not match"
                continue
            messages = [event for event in events if isinstance(event, Gap) or not event[2] & FORGET]
            # Without its cursor, nothing remembers how many messages an evicted topic had.
            if not self.evicts or not (self.has_exited or program.floor > program.began - program.lookback):
                self.check_counts(program, messages, published)
            self.check_survivors(program, name, {event[1] for event in events if not isinstance(event, Gap)})

    def check_counts(self, program, events, published):
        """Counting back from the end, each message must be exactly where the reported gaps put it."""
        numbers = {(time, data): number for number, (time, data, _) in enumerate(published, 1)}
        expected = len(published)
        counted_after = max(program.began, program.floor)
        for event in reversed(events):
            if isinstance(event, Gap):
                assert event.reason is not Reason.EXPIRED or program.max_age, "expired without max_age"
                assert event.reason is not Reason.SKIPPED or program.latest, "skipped without latest"
                expected -= event.size
                continue
            _, time, flags, data = event
            assert (time, data) in numbers, "a message that was published"
            assert not flags & EARLIER or time <= program.began, "only earlier values are marked"
            assert flags & EARLIER or time > program.began - program.lookback, "a message before the start"
            if time > counted_after:
                assert numbers[time, data] == expected, "a gap has its exact place and size"
                expected -= 1
        assert expected <= sum(time <= counted_after for time, _, _ in published), "a loss was not counted"
        if not program.lookback:
            assert expected >= sum(time <= program.began for time, _, _ in published), "too many losses"

    def check_survivors(self, program, name, received):
        published = self.published[name]
        if self.deleted_at.get(name, 0) > program.began:
            assert self.deleted_at[name] in received, "the last deletion"
        if self.is_final or program.max_age or not published:
            return
        if program.latest:
            newest, _, _ = published[-1]
            assert newest < program.held_since or newest in received, "the newest message"
            return
        kept = self.log.topics[name].kept if name in self.log.topics else ()
        assert {row.time for row in kept} <= received, "the kept values"
        waited = {time for time, _, flags in published if flags & WAITED and time > program.held_since}
        assert waited <= received, "messages with wait=True"
