"""Numbered messages, and the invariants that each message of a subscription must satisfy."""

from collections import Counter
from math import inf

from covey.mesh.topics.subscription import inbox_of

PROPERTIES = {"unit": "m"}
"""What accompanies the messages on the topics that keep three values."""
SHARED_TOPIC = "k/all/config"
"""The topic on which several members keep a value."""
_ANNOUNCING_TIME = 1.0
"""Seconds in which peers learn of a subscription."""


def payload(number, size):
    return number.to_bytes(4) + bytes((number % 251,)) * size


def number_of(message):
    return int.from_bytes(message.data[:4])


class Stream:
    """Checks the messages of one subscription."""

    def __init__(self, run, subscription, *, is_slow=False, max_age=None):
        self.subscription = subscription
        self.is_slow = is_slow
        self._max_age = max_age
        self.received = Counter()
        """The number of messages, by publisher and topic."""
        self.last = {}
        """The number of the newest message, by publisher and topic."""
        self.last_kept = {}
        """The same for messages with `keep`."""
        self.states = {}
        """The value of each `online` topic."""
        self._state_authors = {}
        self.online = {}
        """The publisher of each `online` topic whose last words are still to come."""
        self.last_words = Counter()
        """How often each publisher's last words have arrived, other than from a keeper."""
        self.wills = Counter()
        """The same for last words on a topic of their own."""
        self.current = None
        self.newest = None
        """The last message on the shared topic, and the newest one by `sent`."""
        self._unexplained_repeats = 0
        self.delays = []
        """The seconds that each message took."""
        self.backlog_at = {}
        """By publisher, when the last message arrived that a fault has long delayed. Newer ones queue behind those."""
        self._skipped = 0
        self._live_count = 0
        self._timestamps = {}
        self.run = run
        self._scenario = run.scenario
        self._label = f"{run.name} {subscription.pattern!r}{' latest' * subscription.latest}"
        self._reported = Counter()
        self._total_reported = 0
        self._counting = set()
        self._repeated_at = {}
        self._met_at = {}
        self._heard_at = {}
        self.opened_at = run.scenario.now
        self.closed_at = inf
        run.all_streams.append(self)
        self._scenario.timeline.note(f"{self._label} subscribes")

    def __str__(self):
        return self._label

    def matches(self, topic):
        return inbox_of(self.subscription).matcher.matches(topic.encode())

    def has_all(self, publisher, topic):
        """Return whether it has every message of a topic, or with `latest` the last one."""
        count = len(publisher.published[topic])
        if self.subscription.latest:
            return self.last.get((publisher, topic)) == count - 1
        return self.received[publisher, topic] == count

    def check(self, message):
        scenario = self._scenario
        topic = message.topic
        publisher = scenario.runs[message.publisher.name]
        if not message.stored and publisher not in self._met_at:
            self._met_at[publisher] = scenario.now
            scenario.signal("catch-up", self.run)
        if topic.endswith("/note"):
            return
        if topic.endswith("/will"):
            self.wills[publisher] += 1
            return
        if topic.endswith("/online"):
            scenario.timeline.note(f"{self._label}: {publisher.name} is {message.value}{_flags(message)}")
            # "When last words prove false, the value from before them returns", which may be an earlier run's.
            is_restored = message.kept and not message.stored and self._may_restore(topic, publisher)
            self._state_authors[topic] = publisher
            self.states[topic] = message.value
            self.online[topic] = publisher if message.value == "online" and not message.stored else None
            if message.value == "offline" and not is_restored:
                self._check_last_words(message, publisher)
            return
        key = (publisher, topic)
        number = number_of(message)
        last = self.last.get(key, -1)
        if number != last + 1 or message.missed or message.kept:
            scenario.timeline.note(self._describe(message, number, last))
        log = publisher.published[topic]
        sent_at, size = log[number] if number < len(log) else (scenario.now, len(message.data) - 4)
        properties = PROPERTIES if topic.endswith("/three") else {}
        if message.data != payload(number, size) or dict(message.properties) != properties:
            self._fail("values", message, number, last)
        if not scenario.invariants.may_receive(self.run, publisher, topic, sent_at, is_stored=message.stored):
            self._fail("permissions", message, number, last)
        self._check_age(message, publisher, sent_at)
        self._check_order_across_topics(message, publisher)
        if topic == SHARED_TOPIC and self._is_repeated_current(message):
            return
        self.received[key] += 1
        if message.keep:
            self.last_kept[key] = max(number, self.last_kept.get(key, -1))
        self._live_count += not (message.kept or message.stored)
        self._reported[key] += message.missed
        self._total_reported += message.missed
        if self._total_reported > self.subscription.missed + self.subscription.dropped:
            self._fail("count", message, number, last)
        if number > last:
            self._check_waited(message, key, number)
            self._check_gap(message, key, number, sent_at)
            self.last[key] = number
            self._heard_at[key] = scenario.now
        elif not (message.kept and not message.stored and self._may_repeat(publisher, topic, number)):
            self._fail("order", message, number, last)

    def _check_age(self, message, publisher, sent_at):
        age = self._scenario.now - sent_at
        self.delays.append(age)
        is_backlog = age > self._scenario.invariants.meeting_time and not (message.kept or message.stored)
        if is_backlog and sent_at < self._scenario.faults.calm_since(self.run, publisher):
            self.backlog_at[publisher] = self._scenario.now
        if self._max_age is not None and age > self._max_age + self._scenario.invariants.clock_error:
            what = f"{message.topic} of {publisher.name}{_flags(message)}"
            self._scenario.timeline.violation(
                "age", f"{self} got {what} after {age:.2f} s, not {self._max_age:g}"
            )

    def _check_order_across_topics(self, message, publisher):
        if self.subscription.latest or message.kept or message.stored:
            return
        if message.published <= self._timestamps.get(publisher, 0):
            what = f"{message.topic} {number_of(message)} of {publisher.name}"
            self._scenario.timeline.violation("order", f"{self} got {what} after a later message")
        self._timestamps[publisher] = message.published

    def _is_repeated_current(self, message):
        """Track the values of the shared topic. Return whether this one repeats the newest after an older one."""
        previous = self.current
        newest = self.newest
        self.current = message
        is_update = newest is None or message.publisher == newest.publisher
        if is_update or message.sent >= newest.sent:
            self.newest = message
        elif self.subscription.latest:
            self._scenario.timeline.violation(
                "current", f"{self} got an older value of {message.publisher.name}"
            )
        is_same = newest is not None and is_update and message.published == newest.published
        if not (is_same and message.kept):
            return False
        if previous is newest:  # The older value may have expired in the subscription's queue.
            self._unexplained_repeats += 1
            return self._unexplained_repeats <= self.subscription.expired
        return True

    def _may_restore(self, topic, publisher):
        """Return whether a topic's last message was the last words of a later run, which is a peer again."""
        author = self._state_authors.get(topic)
        if self.states.get(topic) != "offline" or author.started_at <= publisher.started_at:
            return False
        return author.name in self.run.present

    def _check_last_words(self, message, publisher):
        run = self.run
        invariants = self._scenario.invariants
        if message.stored:
            run.soon(invariants.check_stored_last_words, self, publisher)
        else:
            self.last_words[publisher] += 1
            run.soon(invariants.check_last_words, self, run, publisher, self.last_words[publisher])

    def check_skipped(self):
        """Check that the counters of a `latest` subscription include every message that it has left out."""
        subscription = self.subscription
        if self._skipped > (counted := subscription.skipped + subscription.missed + subscription.dropped):
            self._scenario.timeline.violation(
                "count", f"{self} has left out {self._skipped}, but counts {counted}"
            )

    def check_missed(self):
        """Check that no loss is counted twice, or for a subscription that the message was not meant for."""
        others = [run for run in self._scenario.runs.values() if run is not self.run]
        published = sum(
            len(log) for run in others for topic, log in run.published.items() if self.matches(topic)
        )
        statuses = sum(2 for run in others if self.matches(f"k/{run.member.name}/online"))
        if (missed := self.subscription.missed) > (lacking := published + statuses - self._live_count):
            self._scenario.timeline.violation(
                "count", f"{self} counts {missed} losses, but lacks only {lacking}"
            )

    def check_silent_losses(self, due):
        """Check that losses are counted even if no later message shows them. `due` has the last numbers to expect."""
        subscription = self.subscription
        if subscription.latest:
            return
        lacking = sum(max(0, number - self.last[key]) for key, number in due.items() if key in self._counting)
        if lacking > (unreported := subscription.missed + subscription.dropped - self._total_reported):
            self._scenario.timeline.violation(
                "count", f"{self} lacks {lacking} last messages, but counts {unreported}"
            )

    def _may_repeat(self, publisher, topic, number):
        """Allow a kept value again after its publisher's exit, and once more if a fault may have interrupted that."""
        scenario = self._scenario
        exited_at = self.run.exits.get(publisher.name, -inf)
        previous = self._repeated_at.get((publisher, topic, number), -inf)
        self._repeated_at[publisher, topic, number] = scenario.now
        settled_at = scenario.faults.calm_since(self.run, publisher) + scenario.invariants.meeting_time
        return exited_at >= self.opened_at and previous <= max(exited_at, settled_at)

    def _check_waited(self, message, key, number):
        """Check that the gap before a message has none with `wait=True`, unless the two nodes have parted since."""
        publisher, topic = key
        if self.subscription.latest or self._max_age is not None:
            return
        if key not in self._counting and not self._was_open_before(publisher, topic):
            return
        last = self.last.get(key, -1)
        if publisher.waited[topic].isdisjoint(range(last + 1, number)):
            return
        previous_at, _ = publisher.published[topic][max(0, last)]
        parted_at = max(self.run.exits.get(publisher.name, -inf), publisher.exits.get(self.run.name, -inf))
        if parted_at < previous_at - self._scenario.invariants.meeting_time:
            self._fail("waiting", message, number, last)

    def _check_gap(self, message, key, number, sent_at):
        reported = self._reported.pop(key)
        is_mixed = key[1].endswith("/mixed")
        is_continuous = key[0].name not in self.run.exits and key in self._counting and not message.stored
        if self.subscription.latest and is_continuous and not message.kept:
            self._skipped += number - self.last[key] - 1
        skips = self.subscription.latest or self._max_age is not None
        if key in self._counting and not (skips or message.stored):
            gap = number - self.last[key] - 1
            if reported != gap and not (reported < gap and self._was_warned(key)):
                self._fail("count", message, number, self.last[key])
        elif key not in self.last and not skips and self._was_open_before(*key) and reported < number:
            self._fail("new topics", message, number, -1)
        # Of the kept messages from before it reached the publisher, a subscription may get only the latest.
        is_unclear = is_mixed and sent_at < self._met_at.get(key[0], inf)
        if not (message.stored or is_unclear):
            self._counting.add(key)

    def _was_warned(self, key):
        """Return whether an outage has interrupted its first catch-up, and it has warned of uncounted losses."""
        publisher, _ = key
        warning = self.run.name, self.subscription.pattern, publisher.name
        is_warned = warning in self._scenario.timeline.uncounted
        return is_warned and self._heard_at[key] < self._met_at[publisher] + self._scenario.invariants.slack

    def _was_open_before(self, publisher, topic):
        """Return whether a topic began while this subscription was established, whatever has happened since."""
        scenario = self._scenario
        log = publisher.published[topic]
        began_at = log[0][0] if log else scenario.now
        since = began_at - scenario.invariants.connecting_time - _ANNOUNCING_TIME
        met_at = max(self.run.entries.get(publisher.name, inf), publisher.entries.get(self.run.name, inf))
        was_calm = scenario.faults.last_fault(self.run, publisher, before=began_at) <= since
        return was_calm and max(self.opened_at, met_at) <= since

    def _describe(self, message, number, last):
        what = f"{message.topic} of {message.publisher.name}"
        return f"{self._label} got {what}: {number} after {last}, missed {message.missed}{_flags(message)}"

    def _fail(self, invariant, message, number, last):
        self._scenario.timeline.violation(invariant, self._describe(message, number, last))


def _flags(message):
    return ", stored" if message.stored else ", kept" * message.kept
