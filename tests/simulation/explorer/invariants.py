"""The promises of the manual, as checks. A violation has one of these names:

| name | promise | page |
| --- | --- | --- |
| order | a subscription gets the messages of a topic and publisher in order, and at most once | topics |
| order | without `latest`, that order also holds across the topics of a publisher | topics |
| age | no message is older than `max_age` | topics |
| current | the last kept value of a topic is the newest of all publishers, also from a keeper | topics |
| values | a message or answer is what was sent | topics, services |
| count | the gap before a message is its `missed`, which the counters of its subscription include | topics |
| count | soon after healing, those counters also include the losses that no later message shows | topics |
| delivery | soon after healing, subscriptions and `get` have the newest values, and every current kept value | topics |
| waiting | no message with `wait=True` is lost while both nodes are peers, except to `latest` or `max_age` | topics |
| ending | a publisher's last burst is delivered; after a failure or a full queue, it may count as missed | topics |
| readings | a short program with `wait=True` reaches every running subscriber, or logs a warning | topics |
| new topics | `publish` counts every subscriber, and the first message and last words reach it | topics |
| interest | in a large mesh, no subscriber stays connected to a publisher without a matching topic | topics |
| replay | nothing is missed in an outage of up to two minutes | topics |
| keepers | a keeper serves the kept values of departed publishers | keepers |
| last words | last words arrive once, and only if a node was lost, has failed, or has left after `always` | topics |
| whispers | whispers and shouts keep their order, and whispers have gaps only across an exit | liveness |
| exits | no peer exits while it is reachable or before its announced time; one that leaves says goodbye | liveness |
| deaths | a killed or vanished peer exits in time; last words follow that, or an exception | liveness, topics |
| meeting | two members list each other within 10 s once a path between them works | liveness |
| views | soon after healing, every node knows exactly the living members, and their groups and offers | liveness |
| listeners | soon after healing, `wait_for_listeners` waits for every peer that subscribes, and returns | topics |
| calls | a call fails only during a fault or for 10 s after it, and at once if its provider exits | services |
| jobs | every call and every job ends, with one result or documented error; after healing, jobs succeed | services |
| handlers | without `retry`, a handler runs at most once, and not at all if the error says so | services |
| handlers | at most `limit` run at once, and they are cancelled exactly if their caller stops waiting | services |
| streams | items arrive in order and once, a stream never ends silently, and its reader holds it back | services |
| deadlines | no call starts after its timeout, and `call.remaining` is right | services |
| draining | a provider that leaves lets its running calls finish | services |
| permissions | nobody gets what its certificate forbids, and a revoked member is excluded in time | promises |
| rotation | soon after healing, every member has stored the next secret | security |
| leaks | no task, timer or socket is left for a departed peer, or by a node that has left | architecture |
| errors | no unexpected error is logged, and no program fails | architecture |

The timers of a node that has left may take 3 s to expire. A drill (`drills.py`) adds a promise under its name.
"""

import asyncio
import itertools
from collections import Counter
from math import inf

from covey.mesh.peers.departures import FINAL_REASONS

from .layouts import KEY_POLL_INTERVAL
from .leaks import leftovers, references_to, retried_attempts
from .streams import SHARED_TOPIC, number_of

_FITS_EVERY_QUEUE = 20
"""A burst of this many messages overflows no queue, even with tight limits."""


class Invariants:
    REVOCATION_TIME = KEY_POLL_INTERVAL + 5.0
    """Seconds in which a revocation must take effect."""
    LEAVING_TIME = 120.0
    """Seconds that leaving may take. It waits for slow subscribers, and its process may be stopped meanwhile."""
    CLEANUP_TIME = 90.0
    """Seconds after its departure by which nothing may be left for a peer."""

    def __init__(self, scenario):
        self._scenario = scenario
        self._note = scenario.timeline.note
        self._fail = scenario.timeline.violation
        round_trip = scenario.layout.round_trip
        self.slowness = max(1.0, round_trip / 0.4)
        """The factor by which the times of failure detection grow."""
        self.meeting_time = 10.0 + 15 * round_trip * scenario.layout.is_slow
        """Seconds with a working path after which two members must be peers."""
        self.healing_time = 20.0 + self.meeting_time + 30 * scenario.layout.is_thin
        """Seconds after the last fault by which everything must work again."""
        self.slack = 0.25 + 2 * round_trip
        """Seconds by which news may be late on a working connection."""
        self.connecting_time = 1.0 + 15 * round_trip
        """Seconds that two peers may need for a connection, perhaps on request through a seed."""
        self.order_time = self.connecting_time + 10 * scenario.layout.is_thin
        """Seconds in which the first message of a topic must arrive. On a thin path, it may follow a burst."""
        self.clock_error = round_trip + 2.0 * scenario.layout.has_clock_offsets
        """Seconds by which a node may misjudge a time. If clocks differ, a fault may have slowed their comparison."""
        self._checked_at = inf
        self._expulsions = {}
        """By pair of runs, when the first has expelled the second."""
        self._exit_reasons = {}
        """By run and name of a peer, the reason of its latest exit."""
        self._due = {}
        """By run and topic, the number of the last message before the check of recovery."""
        self._missed_before = Counter()
        """By stream, the `missed` of its subscription before the departures."""

    # While the scenario runs

    def is_settled(self, first, second, since):
        """Return whether nothing has disturbed two runs from some time on, or shortly before."""
        if min(first.member.revoked_at, second.member.revoked_at) < inf:
            return False
        return self._scenario.faults.calm_since(first, second) + self.meeting_time <= since

    def check_entry(self, run, event):
        name = event.peer.name
        self._note(f"{run.name}: {name} entered")
        if name in run.present:
            self._fail("views", f"{name} entered twice at {run.name}")
        run.present.add(name)
        run.entries[name] = self._scenario.now

    def check_exit(self, run, event):
        scenario = self._scenario
        name = event.peer.name
        self._note(f"{run.name}: {name} exited ({event.reason})")
        if name not in run.present:
            self._fail("views", f"{name} exited at {run.name} without having entered")
        run.present.discard(name)
        run.exits[name] = scenario.now
        run.exit_counts[name] += 1
        self._exit_reasons[run, name] = event.reason
        run.losses[name] += event.reason != "goodbye"
        peer = scenario.runs[name]
        run.requests.note_exit(peer)
        if event.reason in ("revoked", "unpinned", "refused"):
            self._expulsions.setdefault((run, peer), scenario.now)
        if run.is_alive and peer.killed_at < inf:
            self._check_death(run, peer)
        if run.is_alive and peer.is_alive and event.reason == "expired":
            self._check_patience(run, peer)
        if not run.is_alive or scenario.faults.may_separate(run, peer):
            return
        if peer.is_alive:
            self._fail("exits", f"{run.name} drops {name} ({event.reason}), which it can reach")
        elif peer.left_at < inf and event.reason != "goodbye" and not self._has_dropped_goodbye(run, peer):
            self._fail("exits", f"{name} said goodbye, but {run.name} reports {event.reason}")

    def _check_patience(self, run, peer):
        """A peer expires only after the silence that it or its observer has set. That may begin before a fault."""
        seconds = self._scenario.now - self._scenario.faults.troubled_since(run, peer)
        is_member = min(run.member.revoked_at, peer.member.revoked_at) == inf
        expired = max(run.announced_silence, peer.announced_silence)
        if is_member and seconds + 3 * self.slowness < expired:
            self._fail("exits", f"{run.name} drops {peer.name} after {seconds:.1f} s, not {expired:g}")

    def _has_dropped_goodbye(self, run, peer):
        """Return whether a fault or a full receive buffer has dropped the goodbye beacon, as the manual allows."""
        if run.uuid in peer.connected_at_end:
            return False
        if self._exit_reasons[run, peer.name] not in ("link lost", "expired", "replaced"):
            return False
        faults = self._scenario.faults
        # A host whose cable is out sends nothing, so its last datagram may precede its departure.
        sent_at = max(peer.left_at, faults.last_datagram_at.get(peer.process, -inf))
        if any(faults.has_dropped_datagrams(run, peer, at) for at in (sent_at, peer.ended_at)):
            return True
        dropped_at = run.process.overflowed_at.get((peer.process, 5670), -inf)
        return self._scenario.world.loop.now - dropped_at <= self._scenario.now - peer.left_at

    def _check_death(self, run, peer):
        scenario = self._scenario
        if run.member.revoked_at < inf:
            return  # It is no member any more, so the others have been ignoring it.
        if scenario.faults.calm_since(run, peer, but=peer.killed_at) > peer.killed_at - self.meeting_time:
            return
        if (seconds := scenario.now - peer.killed_at) > (limit := self._exit_time(run, peer)):
            self._fail(
                "deaths", f"{run.name} drops the dead {peer.name} after {seconds:.2f} s, not {limit:g}"
            )

    def _exit_time(self, run, peer):
        """Return the seconds after which the manual lets a dead peer exit."""
        layout = self._scenario.layout
        if layout.needs_relays:
            killed = 2.5
            vanished = 5.0
        else:
            killed = 2.0
            vanished = 11.0 if layout.kind == "no udp" else 4.0
        if "ports" in peer.member.options and 0 <= peer.member.run.started_at - peer.killed_at < killed:
            killed = 3.0  # "It is killed, and a new node takes its port."
        # "A distant peer takes up to four round trips more."
        one_way = self._scenario.tcp_delay + layout.max_latency
        usual = (vanished if peer.has_vanished else killed) * self.slowness + 4 * one_way
        if layout.is_slow:
            usual += 2 * layout.round_trip
        expired = max(run.announced_silence, peer.announced_silence)
        is_kept = expired and (peer.has_vanished or layout.needs_relays)
        return max(usual, expired + 2 * self.slowness) if is_kept else usual

    def listening_time(self, run):
        """Return the seconds that `wait_for_listeners` may take. A dead subscriber is waited for until it exits."""
        scenario = self._scenario
        killed = [peer for peer in scenario.runs.values() if peer.killed_at < inf]
        # One that has just been killed can still enter, because its last datagrams are on their way.
        just_now = scenario.now - scenario.layout.round_trip
        dead = [peer for peer in killed if peer.name in run.present or peer.killed_at > just_now]
        remaining = [peer.killed_at + self._exit_time(run, peer) - scenario.now for peer in dead]
        return max([self.meeting_time, *remaining])

    async def wait_for_late_exits(self, healed_at):
        """Wait for dead peers with a long `expired=`, because a hub may retransmit their last data late."""
        scenario = self._scenario
        runs = scenario.runs.values()
        for run, peer in itertools.permutations(runs, 2):
            is_kept = run.announced_silence or peer.announced_silence
            if not (is_kept and scenario.layout.needs_relays and peer.killed_at < inf):
                continue
            deadline = healed_at + self.meeting_time + self._exit_time(run, peer)
            while run.is_alive and peer.name in run.present and scenario.now < deadline:  # noqa: ASYNC110
                await asyncio.sleep(0.25)

    async def watch_views(self):
        """Check that every two runs are peers unless one is revoked, once no fault has affected them for a while."""
        scenario = self._scenario
        while True:
            await asyncio.sleep(max(0.25, scenario.dozing_until - scenario.now))
            runs = [run for run in scenario.runs.values() if run.is_alive and run.member.revoked_at == inf]
            if any(member.revoked_at < inf for member in scenario.members):
                for run in runs:
                    self._check_exclusion(run)
            for run, other in itertools.permutations(runs, 2):
                if other.name in run.present:
                    continue
                if (seconds := scenario.now - scenario.faults.calm_since(run, other)) > self.meeting_time:
                    self._fail(
                        "meeting", f"{run.name} lacks {other.name} after {seconds:.1f} s without a fault"
                    )
                    return

    def _check_exclusion(self, run):
        scenario = self._scenario
        source = (scenario.security.informed or run.member).run
        reachable_at = scenario.faults.calm_since(run, source) + self.meeting_time * (source is not run)
        for name in run.present:
            if scenario.now > max(scenario.runs[name].member.revoked_at, reachable_at) + self.REVOCATION_TIME:
                self._fail("permissions", f"{run.name} has not expelled {name} in time")

    def check_whisper(self, run, event):
        sender = self._scenario.runs[event.peer.name]
        number = int.from_bytes(event.data)
        last, received_at = run.whispers.get(sender, (-1, 0.0))
        sent_at = sender.whispered_at.get((run.name, last + 1), inf)
        has_exited = (
            run.exits.get(sender.name, -inf) >= received_at or sender.exits.get(run.name, -inf) >= sent_at
        )
        if number <= last or (number > last + 1 and not has_exited):
            self._fail("whispers", f"{run.name} got {number} after {last} from {sender.name}")
        run.whispers[sender] = number, self._scenario.now

    def check_shout(self, run, event):
        sender = self._scenario.runs[event.peer.name]
        number = int.from_bytes(event.data)
        numbers = run.shouts[sender]
        if numbers and number <= numbers[-1]:
            self._fail("whispers", f"{run.name} got shout {number} after {numbers[-1]} from {sender.name}")
        numbers.append(number)

    def check_last_words(self, stream, run, publisher, count):
        """Last words arrive once for each exit without a goodbye, or as their publisher leaves if they are due then."""
        due = run.losses[publisher.name]
        has_said_them = publisher.left_at < inf and publisher.has_last_words
        if has_said_them and not self._has_lost_since(run, publisher, publisher.left_at):
            due += 1
        if run.is_alive and count > due:
            self._fail("last words", f"{stream} has {count} last words of {publisher.name}, not {due}")

    def _has_lost_since(self, run, peer, since):
        return run.exits.get(peer.name, -inf) >= since and self._exit_reasons[run, peer.name] != "goodbye"

    def check_stored_last_words(self, stream, publisher):
        """A keeper's earlier runs have filled its file, so any run may have lost the publisher."""
        was_lost = any(run.losses[publisher.name] for run in self._scenario.runs.values())
        # "If it restarts and does not find the node, they become current."
        restarted = [
            run for run in self._scenario.runs.values() if run.is_keeper and run is not run.member.runs[0]
        ]
        # The keeper may have left between the delivery and this check.
        is_missed = any(
            (run.is_alive or run is stream.run) and publisher.name not in run.present for run in restarted
        )
        if not (publisher.has_last_words or was_lost or is_missed):
            self._fail("last words", f"{stream} has stored last words of {publisher.name}")

    def check_replay(self, run):
        for stream in run.streams:
            if missed := stream.subscription.missed:
                self._fail("replay", f"{stream} has missed {missed} messages")

    def may_receive(self, run, publisher, topic, sent_at, *, is_stored=False):
        if run.member.is_restricted and topic.startswith("private/"):
            return False
        is_revoked = run.member.revoked_at < inf or publisher.member.revoked_at < inf
        if not is_revoked:
            return True
        if is_stored:  # Its sender is a keeper, which may have expelled the publisher later than this node.
            return sent_at <= self._checked_at
        expelled_at = min(self._expulsions.get(pair, inf) for pair in ((run, publisher), (publisher, run)))
        informed_by = self._checked_at
        # "Offline ones learn of it when they return." That is no excuse for accepting a revoked publisher.
        if publisher.has_missed_revocation and publisher.member.revoked_at == inf:
            informed_by = max(informed_by, publisher.started_at + self.connecting_time)
        return sent_at <= min(expelled_at, informed_by)

    async def check_departure(self, run):
        if run.process.is_dead:
            return
        if not run.process.task.done():
            self._fail("leaks", f"{run.name} has not left after {self.LEAVING_TIME:g} s")
        elif found := await leftovers(run.process):
            self._fail("leaks", f"{run.name} has left, but still has {found}")

    # After healing

    async def check_calls(self, queue_delay=0.0):
        """Call members after healing. `queue_delay` prolongs each of the round trips in `meeting_time`."""
        await asyncio.sleep(self.meeting_time)
        timeout = self.meeting_time + 15 * queue_delay
        runs = [member.run for member in self._scenario.members if member.revoked_at == inf]
        await asyncio.gather(
            *(run.process.run(self._call_others(run, runs, timeout, by_uuid=True)) for run in runs)
        )

    async def _call_others(self, run, runs, timeout, *, by_uuid=False):
        others = [other for other in runs if other is not run]
        for other in run.random.sample(others, min(2, len(others))):
            # A node with long timeouts may still list an earlier run of the member.
            peer = other.uuid if by_uuid else None
            if (error := await run.requests.echo(other.member, peer=peer, timeout=timeout)) is not None:
                self._fail("calls", f"{run.name} cannot call {other.name}: {error!r}")

    def check_liveness(self):
        runs = {member.run.uuid: member.run for member in self._scenario.members if member.revoked_at == inf}
        for run in runs.values():
            for peer in run.node.peers():
                if peer.uuid in runs and peer.liveness != "alive":
                    self._fail("views", f"{run.name} still has {peer.name} as {peer.liveness}")

    async def check_removal(self, dead):
        """Wait until a run that has ended has exited everywhere; `check_exit` judges the time."""
        runs = [run for run in self._scenario.runs.values() if run.is_alive]
        while keepers := [run.name for run in runs if dead.name in run.present]:
            if self._scenario.now > min(dead.killed_at, dead.left_at) + self.CLEANUP_TIME:
                self._fail("deaths", f"{keepers[0]} keeps the dead {dead.name}")
                return
            await asyncio.sleep(0.5)

    async def check_recovery(self):
        self._checked_at = self._scenario.now
        self.check_liveness()
        runs = [member.run for member in self._scenario.members if member.revoked_at == inf]
        for run in runs:
            self._check_view(run, runs)
            # Jobs wait for as long as there is no worker.
            if pending := [
                text for kind, text in run.pending.items() if kind != "map" or self._has_worker(runs)
            ]:
                self._fail("jobs", f"{run.name} still waits for its {pending[0]}")
        if "views" in self._scenario.timeline.violations:
            return
        self._check_rotation(runs)
        self._due = {
            (run, topic): len(log) - 1 for run in runs for topic, log in run.published.items() if log
        }
        kept = [(run, topic, number) for run in runs for topic, number in run.kept.items()]
        await asyncio.gather(*(run.process.run(self._check_requests(run, runs)) for run in runs))
        await asyncio.sleep(3 + self.slack * self._scenario.layout.is_slow)
        for run in runs:
            for stream in run.streams:
                self._check_delivery(run, stream)
                for publisher, topic, number in kept:
                    self.check_kept(stream, publisher, topic, number)
                stream.check_silent_losses(self._due)
                stream.check_skipped()
                stream.check_missed()
                if stream.matches(SHARED_TOPIC):
                    self.check_current(stream, [other for other in runs if other is not run])
                self._missed_before[stream] = stream.subscription.missed

    def _check_rotation(self, runs):
        if (security := self._scenario.security).can_rotate:
            unaware = [run.name for run in runs if security.successor_of(run.member.name) is None]
            if 0 < len(unaware) < len(runs):
                self._fail("rotation", f"{unaware[0]} has not stored the next secret")

    def _has_worker(self, runs):
        return any("work" in run.node.own_services for run in runs)

    def _check_view(self, run, runs):
        expected = {other.name for other in runs} - {run.name}
        seen = {peer.name for peer in run.node.peers()}
        if revoked := [name for name in seen if self._scenario.runs[name].member.revoked_at < inf]:
            self._fail("permissions", f"{run.name} still has the revoked {revoked[0]} as a peer")
        elif seen != expected:
            self._fail(
                "views", f"{run.name} lacks {sorted(expected - seen)}, and keeps {sorted(seen - expected)}"
            )
        elif seen != run.present:
            self._fail("views", f"the events of {run.name} show {sorted(run.present)}, not {sorted(seen)}")
        else:
            for peer in run.node.peers():
                self._check_peer(run, peer, self._scenario.runs[peer.name])

    def _check_peer(self, run, peer, other):
        if peer.groups != other.node.groups:
            self._fail(
                "views", f"{run.name} has {other.name} in {set(peer.groups)}, not {set(other.node.groups)}"
            )
        # That a publisher does not wait would show only in a race, so this looks at whom it would wait for.
        if run.published:
            awaited = run.process.call(lambda: run.node._running.topics._host.subscribing_peers())
        else:  # It may begin to publish at any time.
            awaited = run.node._running.connections.table.subscribers()
        if other.streams and peer.uuid not in awaited:
            self._fail("listeners", f"{run.name} would not wait for {other.name}, which subscribes")

    async def _check_requests(self, run, runs):
        node = run.node
        await self._call_others(run, runs, self.meeting_time)
        if run is runs[-1]:
            await self._check_offers(run, runs)
        if run is runs[self._scenario.seed % len(runs)]:
            await self._check_notes(run, runs)
            await self._check_history(run, runs)
            if self._has_worker(other for other in runs if other is not run):
                await self._check_jobs(run)
        if run.published:
            try:
                await node.wait_for_listeners(timeout=self.meeting_time)
            except TimeoutError as error:
                self._fail("listeners", f"{run.name} waits without success: {error}")
            await self._check_flush(run, runs)

    async def _check_jobs(self, run):
        try:
            async with asyncio.timeout(2 * self.meeting_time):
                await run.requests.map(3, may_fail=False)
        except TimeoutError:
            self._fail("jobs", f"{run.name} gets no results on a healed network")

    async def _check_flush(self, run, runs):
        """Publish with `wait=True`, sometimes more than tight queues hold. All must have arrived after `flush`."""
        topic = f"s/{run.member.name}/flushed"
        count = 300 if not self._scenario.sends_little and run.random.random() < 0.15 else 1
        try:
            async with asyncio.timeout(2 * self.meeting_time):
                for _ in range(count):
                    await run.publish(topic, 1000, wait=True)
                await run.node.flush()
        except TimeoutError:
            self._fail("delivery", f"{run.name} cannot flush")
        for stream in (stream for other in runs if other is not run for stream in other.streams):
            is_due = stream.matches(topic) and not (stream.is_slow or stream.subscription.latest)
            if is_due and (received := stream.received[run, topic]) != count:
                self._fail("delivery", f"{stream} has {received} of the {count} that {run.name} has flushed")

    async def _check_history(self, run, runs):
        messages = await run.node.get("k/*/three", timeout=self.meeting_time)
        found = Counter(message.publisher.name for message in messages)
        for other in runs:
            published = self._due.get((other, f"k/{other.member.name}/three"), -1) + 1
            if not min(published, 3) <= found[other.name] <= 3:
                self._fail("delivery", f"{run.name} gets {found[other.name]} kept values of {other.name}")

    async def _check_notes(self, run, runs):
        found = {
            message.publisher.name: message.value
            for message in await run.node.get("s/*/note", timeout=self.meeting_time)
        }
        expected = {other.name: other.note for other in runs if other.note is not None}
        if found != expected:
            self._fail("delivery", f"{run.name} gets the kept values {found}, not {expected}")

    async def _check_offers(self, run, runs):
        for other in runs:
            try:  # A port behind NAT is listed as unhealthy.
                found = await run.node.find(other.member.name, unhealthy=True, timeout=self.meeting_time)
            except TimeoutError:
                found = []
            if len(found) != 1:
                self._fail("views", f"{run.name} finds {len(found)} offers of {other.name}")

    def _check_delivery(self, run, stream):
        for (publisher, topic), number in self._due.items():
            if publisher is run or not stream.matches(topic):
                continue
            if topic == SHARED_TOPIC and stream.subscription.latest:
                continue  # It skips all but the newest, which `check_current` expects.
            last = stream.last.get((publisher, topic), -1)
            sent_at = publisher.published[topic][number][0]
            # An earlier message may have been lost, with no later one on its topic to report that.
            is_due = topic.startswith("k/") or sent_at > self._checked_at - 5
            if last < number and is_due and self.may_receive(run, publisher, topic, sent_at):
                what = f"{topic} of {publisher.name} up to {last}, not {number}"
                self._fail("delivery", f"{stream} has {what}")
            online = f"k/{publisher.member.name}/online"
            has_status = online in publisher.unnumbered_topics and stream.matches(online)
            if has_status and (state := stream.states.get(online)) != "online":
                self._fail("delivery", f"{stream} has {publisher.name} as {state}")

    def check_kept(self, stream, publisher, topic, number):
        """A subscription gets a current kept value, however many messages without `keep` have followed it."""
        if stream.run is publisher or stream.subscription.latest or not stream.matches(topic):
            return
        if topic != SHARED_TOPIC and stream.last_kept.get((publisher, topic), -1) < number:
            self._fail("delivery", f"{stream} lacks the kept value {number} of {publisher.name} on {topic}")

    def check_current(self, stream, publishers):
        """A subscription ends with the newest value that it has got, and none of these publishers has a newer one."""
        if any(member.revoked_at < inf for member in self._scenario.members):
            return  # "None of its values is repeated."
        if stream.current is not stream.newest:
            self._fail("current", f"{stream} ends with an older value of {stream.current.publisher.name}")
        self._check_newest(str(stream), [stream.current] if stream.current else [], publishers)

    def _check_newest(self, reader, messages, publishers):
        runs = self._scenario.runs
        times = [runs[one.publisher.name].published[SHARED_TOPIC][number_of(one)][0] for one in messages]
        for run in publishers:
            log = run.published.get(SHARED_TOPIC)
            if log and log[-1][0] > max(times, default=-inf) + 2 * self.clock_error:
                self._fail("current", f"{reader} lacks the newest value, which is that of {run.name}")

    async def _check_keeper(self, reader):
        publishers = [run for run, topic in self._due if topic == SHARED_TOPIC and run is not reader]
        self._check_newest(
            reader.name, await reader.node.get(SHARED_TOPIC, timeout=self.meeting_time), publishers
        )
        self._check_stored(reader, await reader.node.get("k/*/state", timeout=self.meeting_time))
        received = []
        async with reader.node.subscribe("k/*/state", own=True).on_message(received.append):
            await asyncio.sleep(self.meeting_time)
        self._check_stored(reader, received)

    def _check_stored(self, reader, messages):
        runs = self._scenario.runs
        found = {one.topic: (runs[one.publisher.name].started_at, number_of(one)) for one in messages}
        for (publisher, topic), number in self._due.items():
            if topic.endswith("/state") and found.get(topic, ()) < (publisher.started_at, number):
                self._fail("keepers", f"{reader.name} does not get the latest value of {topic}")

    def _check_last_bursts(self, run):
        """No later message reveals a gap in these."""
        for stream in run.streams:
            stream.check_missed()
            lacking = 0
            for other in self._scenario.runs.values():
                topic = f"s/{other.member.name}/last"
                if other is run or not stream.matches(topic) or stream.subscription.latest:
                    continue
                sent = len(other.published.get(topic, ()))
                received = stream.received[other, topic]
                is_owed = other.waits_at_end or (other.has_ended_normally and sent <= _FITS_EVERY_QUEUE)
                if is_owed and received != sent:
                    self._fail("ending", f"{stream} has {received} of the last {sent} of {other.name}")
                if not other.has_lost_output:  # "Its machine fails while the kernel still holds them."
                    lacking += sent - received
            if lacking > (missed := stream.subscription.missed - self._missed_before[stream]):
                self._fail("ending", f"{stream} lacks {lacking} last messages, but counts {missed}")

    def _check_last_words(self, run):
        for stream in run.streams:
            for other in filter(None, stream.online.values()):
                # "A subscriber discards the last words of a node whose key it no longer accepts."
                if other.died_at < other.member.revoked_at and (run, other) not in self._expulsions:
                    self._fail("deaths", f"{stream} lacks the last words of {other.name}")

    async def check_cleanup(self, survivors):
        """Check that nothing lasts. Lost peers are looked for now and then, so one sample would not show that."""
        departed = {
            run.uuid: run.name for run in self._scenario.runs.values() if not run.is_alive and run.uuid
        }
        await asyncio.sleep(self.CLEANUP_TIME)
        if any(run.is_keeper for run in survivors):
            reader = survivors[0]  # This is a seed if there is one, and otherwise the keeper's own node.
            await reader.process.run(self._check_keeper(reader))
        for run in survivors:
            self._check_last_bursts(run)
            self._check_last_words(run)
        lasting = {run: set(references_to(run.process, departed)) for run in survivors}
        # Without UDP, an attempt keeps a connection pending for 30 s. Gaps begin when the backoff exceeds that.
        for _ in range(20):
            if any(lasting.values()):
                await asyncio.sleep(13)
            for run, found in lasting.items():
                found.intersection_update(references_to(run.process, departed))
        for run, found in lasting.items():
            # Only a node without a seed never gives up a lost peer that gossip has reported, on any link.
            if [other for other in survivors if other.member.is_seed] == [run]:
                lost = {
                    uuid: name
                    for uuid, name in departed.items()
                    if self._exit_reasons.get((run, name)) not in FINAL_REASONS
                }
                found.difference_update(await retried_attempts(run.process, lost, found))
            if stale := [peer.name for peer in run.node.peers() if peer.uuid in departed]:
                self._fail("views", f"{run.name} keeps {stale}")
            elif found:
                self._fail("leaks", f"{run.name} still has {min(found)}")
