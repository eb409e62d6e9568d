"""What goes wrong in a scenario.

A fault is an async method that takes its victim and a duration, and has undone its damage when it returns. Half of all
faults wait for a *moment* such as a handshake, and often provoke it, because random times rarely hit one.
"""

import asyncio
import enum
import itertools
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass
from math import inf

from ..world.network import TCP, UDP
from ..world.tcp import DATA, SYN

_DURATIONS = (0.3, 1, 3, 6, 12, 12, 25, 45, 65)
_AFTERMATH = 12.0
"""Seconds after a fault in which it may still cause an exit, unless the pair has longer timeouts."""
_RECOVERY = 5.0
"""Seconds after a mild fault in which another one may add to its harm."""
_BRIEF = 2.0
_SAFE_SHARE = 0.7
"""The part of an announced silence that a gap may take. The rest passes between heartbeats."""
PATIENT_TIMEOUTS = {"evasive": 8, "expired": 26}
"""Long enough to keep a process that is stopped for 50 s, as the defaults do."""
_WEIGHTS = {
    "unplug": 4, "silence": 4, "lose": 3, "cut": 2, "cut_one_way": 3, "cut_protocol": 2, "partition": 1, "reset": 2,
    "throttle": 2, "delay": 2, "move": 2, "disturb_router": 2, "drop_multicast": 1,
    "roam": 2, "drop_handshakes": 2, "congest": 3, "flap": 5,
    "stop": 3, "block": 3, "slow_down": 1, "kill": 3, "crash": 2, "restart": 3, "burst": 2,
}  # fmt: skip
KINDS = tuple(_WEIGHTS)
_MOMENTS = (
    "handshake", "handshake", "handshake", "catch-up", "catch-up", "entered", "evasive", "exited", "goodbye",
    "subscribed", "unsubscribed", "job",
)  # fmt: skip


class Harm(enum.Enum):
    """Whether a fault may make a running peer exit."""

    NONE = "never"
    MILD = "only together with another fault"
    SEVERE = "on its own"

    @classmethod
    def severe_if(cls, condition, otherwise):
        return cls.SEVERE if condition else otherwise


@dataclass
class _Disturbance:
    """A fault, as far as it can excuse something. It affects all paths of its `hosts`, or those between two `sides`."""

    hosts: tuple
    sides: tuple
    harm: Harm
    drops_datagrams: bool
    is_lossy: bool
    began: float
    ended: float = inf

    def is_between(self, first, second):
        """Return whether it affects the direct path between two hosts."""
        left, right = self.sides
        if first in left and second in right:
            return True
        if first in right and second in left:
            return True
        links = first.interface.link, second.interface.link
        routers = [] if links[0] is links[1] else [link.router for link in links]
        return any(host in self.hosts for host in (first, second, *routers))


def _overlap(first, second):
    """Return whether one fault strikes before the mesh has recovered from the other."""
    return max(first.began, second.began) < min(first.ended, second.ended) + _RECOVERY


class Faults:
    def __init__(self, scenario, random, kinds=None):
        self._scenario = scenario
        self._world = scenario.world
        self._random = random
        self._note = scenario.timeline.note
        self._disturbances = []
        self.last_datagram_at = {}
        """By process, when it last sent a datagram. If it has left, that was its goodbye."""
        self._last_datagrams = {}
        self._by_hosts = {}
        """By pair of hosts, the faults that affect it, and how many of all faults have been examined for that."""
        self._taken = set()
        """Pairs of a member or host and what a fault is doing to it, so that two faults do not undo each other."""
        self._countdown = None
        # Leaving kinds out makes the others meet more often.
        self._kinds = kinds or [kind for kind in _WEIGHTS if random.random() < 0.6] or ["unplug"]
        self._world.network.taps += [self._watch_handshakes, self._watch_datagrams]

    async def run(self, seconds):
        """Start faults for this long, and return when all have ended."""
        random = self._random
        deadline = self._world.now + seconds
        interval = random.choice((0.7, 1.5) if self._scenario.is_brief else (1.5, 3, 6))
        async with asyncio.TaskGroup() as group:
            group.create_task(self._change_keys(seconds))
            while self._world.now < deadline:
                group.create_task(self._aim() if random.random() < 0.5 else self._strike(self._any_member()))
                await asyncio.sleep(random.expovariate(1 / interval))

    async def long_outage(self, seconds):
        member = self._any_member()
        self._scenario.dozing_until = self._world.now + seconds - 10
        await self.apply(self._random.choice(("unplug", "silence", "partition", "stop")), member, seconds)

    def may_separate(self, first, second):
        """Return whether recent faults can explain that one run has lost sight of another."""
        if min(first.member.revoked_at, second.member.revoked_at) < inf:
            return True
        recent = self._recent(first, second)
        for fault in recent:
            is_direct = fault.is_between(first.host, second.host)
            # A seed matters on its own only to a pair that needs it, and only if no other is in reach.
            needs_seed = self._scenario.layout.needs_seed(first.host, second.host)
            seeds = self._scenario.layout.seeds
            cuts_all_seeds = all(
                fault.is_between(first.host, seed) or fault.is_between(second.host, seed) for seed in seeds
            )
            is_vital = is_direct or (needs_seed and cuts_all_seeds)
            if fault.harm is Harm.SEVERE and is_vital:
                return True
            others = [other for other in recent if other is not fault and _overlap(fault, other)]
            is_compounded = fault.harm is not Harm.NONE and others
            if is_compounded and (is_direct or needs_seed):
                return True
            if is_compounded and any(one.is_between(first.host, second.host) for one in others):
                return True
        return False

    def longest_gap(self, host):
        """Return the seconds for which a host may lose all packets, because its members have announced more."""
        runs = [member.run for member in self._scenario.members if member.host is host and member.runs]
        return _SAFE_SHARE * min((run.announced_silence for run in runs), default=0.0)

    def has_dropped_datagrams(self, first, second, at):
        """Return whether a fault was dropping the second run's last datagrams to the first at some time."""
        # A path through a seed stays down until the connection to that has recovered.
        recovery = _RECOVERY if self._scenario.layout.needs_seed(first.host, second.host) else 0.0
        # A lossy link delivers most goodbyes, and is no excuse then.
        received = first.process.last_received.get(second.process)
        is_lost = received is None or received != self._last_datagrams[second.process]
        dropping = (one for one in self._disturbances if one.drops_datagrams or (one.is_lossy and is_lost))
        active = (one for one in dropping if one.began <= at <= one.ended + recovery)
        return any(one.is_between(first.host, second.host) for one in active)

    def troubled_since(self, first, second):
        """Return when the series of faults began that may have separated two runs just now."""
        return min((fault.began for fault in self._recent(first, second)), default=self._world.now)

    def calm_since(self, first, second, *, but=None):
        """Return when the last fault that affects two runs has ended, except one that began at the time `but`."""
        ends = (fault.ended for fault in self._affecting(first, second) if fault.began != but)
        return max(first.started_at, second.started_at, *ends)

    def last_fault(self, first, second, *, before=inf):
        """Return the end of the last fault that has affected two runs' hosts, of those that began before some time."""
        ends = (fault.ended for fault in self._affecting(first, second) if fault.began < before)
        return max(ends, default=-inf)

    def _recent(self, first, second):
        """Return the last series of faults that affect two runs, unless its aftermath is over."""
        # A process that was suspended learns only afterwards what happened before.
        aftermath = max(
            self._scenario.invariants.slowness * _AFTERMATH,
            first.announced_silence + 2,
            second.announced_silence + 2,
        )
        # A goodbye that was lost shows only when the peer expires, which a restarting seed delays.
        horizon = min(self._world.now, second.left_at) - aftermath
        recent = []
        for fault in sorted(self._affecting(first, second), key=lambda fault: -fault.ended):
            if fault.ended > horizon:
                recent.append(fault)
                horizon = min(horizon, fault.began - aftermath)
        return recent

    def _affecting(self, first, second):
        """Return the faults on the path between two runs, or on their paths to a seed."""
        hosts = first.host, second.host
        found, examined = self._by_hosts.get(hosts, ([], 0))
        if new := self._disturbances[examined:]:
            paths = [hosts, *itertools.product(hosts, self._scenario.layout.seeds)]
            found += [fault for fault in new if any(fault.is_between(*path) for path in paths)]
            self._by_hosts[hosts] = found, len(self._disturbances)
        return found

    # Choosing

    def _any_member(self):
        return self._random.choice(self._scenario.members)

    async def _strike(self, member):
        random = self._random
        [kind] = random.choices(self._kinds, [_WEIGHTS[kind] for kind in self._kinds])
        durations = _DURATIONS[:5] if self._scenario.is_brief else _DURATIONS
        await self.apply(kind, member, random.choice(durations) * random.uniform(0.7, 1.2))

    async def apply(self, kind, member, seconds):
        is_for_process = kind in ("stop", "suspend", "block", "slow_down", "kill", "crash", "restart")
        claim = (member, "process") if is_for_process else (member.host, kind)
        is_short_lived = member not in self._scenario.members
        if claim in self._taken or (is_for_process and is_short_lived):
            return
        self._taken.add(claim)
        self._note(f"FAULT {kind} {member.run.name} for {seconds:.1f} s")
        await getattr(self, f"_{kind}")(member, seconds)
        self._note(f"END {kind} {member.name}")
        self._taken.remove(claim)

    async def _aim(self):
        random = self._random
        moment = self._random.choice(_MOMENTS)
        reached = self._scenario.next_signal(moment)
        if moment == "handshake":
            self._countdown = [None, random.randint(0, 7)]
        provocation = {
            "handshake": random.choice(("reset", "restart")),
            "evasive": "silence",
            "exited": "silence",
        }
        kind = provocation.get(moment, "restart" if moment in ("catch-up", "entered", "goodbye") else None)
        async with asyncio.TaskGroup() as group:
            if kind is not None and random.random() < 0.7:
                group.create_task(self._provoke(kind))
            await asyncio.wait([reached], timeout=8)
            if reached.done():
                run = reached.result()
                await asyncio.sleep(random.choice((0, 0, 0, 0.001, 0.02, 0.1)))
                self._note(f"AIM at {moment} of {run.name}")
                await self._strike(run.member if random.random() < 0.75 else self._any_member())

    async def _provoke(self, kind):
        await self.apply(kind, self._any_member(), 6 if kind == "silence" else 0.1)

    def _watch_datagrams(self, packet):
        if packet.protocol is UDP:
            self.last_datagram_at[packet.process] = self._world.now
            self._last_datagrams[packet.process] = packet.data

    def _watch_handshakes(self, packet):
        """Signal a handshake after a certain number of segments on the next connection."""
        if self._countdown is None or packet.protocol is not TCP or packet.process is None:
            return
        connection, left = self._countdown
        if connection is None and packet.header.kind is SYN:
            self._countdown[0] = packet.process, packet.destination[1]
        elif connection is not None and packet.header.kind is DATA:
            self._countdown[1] = left = left - (
                connection[0] is packet.process or packet.source[1] == connection[1]
            )
        if self._countdown[0] is not None and left <= 0:
            process = self._countdown[0][0]
            self._countdown = None
            self._scenario.signal("handshake", self._scenario.runs[process.name])

    @contextmanager
    def disturbing(self, *hosts, sides=((), ()), harm=Harm.SEVERE, drops_datagrams=False, is_lossy=False):
        fault = _Disturbance(hosts, sides, harm, drops_datagrams, is_lossy, self._world.now)
        self._disturbances.append(fault)
        yield
        fault.ended = self._world.now

    @contextmanager
    def limiting(self, host, bandwidth):
        """Slow a host's port down to some bytes per second. None leaves it as it is."""
        interface = host.interface
        usual = interface.bandwidth, interface.queue_size
        with self.disturbing(host, harm=Harm.MILD):
            if bandwidth is not None:
                interface.bandwidth = min(bandwidth, usual[0] or inf)
                interface.queue_size = 65_536
            yield
            interface.bandwidth, interface.queue_size = usual

    async def _during(self, rule, seconds, *hosts, harm=Harm.SEVERE, **effects):
        # "A cable is unplugged for two seconds: nothing, or `Evasive` briefly."
        with self.disturbing(*hosts, harm=harm if seconds > _BRIEF else Harm.MILD, **effects), rule:
            await asyncio.sleep(seconds)

    def _other_host(self, member):
        hosts = [other.host for other in self._scenario.members if other.host is not member.host]
        other = self._random.choice(hosts or [member.host])
        self._note(f"    the other host is {other.name}")
        return other

    # The network

    async def _unplug(self, member, seconds):
        unplugged = self._random.choice([member.host, member.host.interface])
        unplugged.unplug()
        is_offline = not any(interface.is_plugged for interface in member.host.interfaces)
        await self._during(nullcontext(), seconds, member.host, drops_datagrams=is_offline)
        unplugged.plug()

    async def _silence(self, member, seconds):
        host = member.host
        rule = self._world.drop(lambda packet, to: host in (packet.sender, to))
        harm = Harm.severe_if(seconds > self.longest_gap(host), Harm.MILD)
        await self._during(rule, seconds, host, harm=harm, drops_datagrams=True)

    async def _roam(self, member, seconds):
        """Lose all packets for a few seconds, again and again, as between access points."""
        deadline = self._world.now + min(seconds, 25)
        while self._world.now < deadline:
            await self._silence(member, self._random.uniform(1, 7))
            await asyncio.sleep(self._random.uniform(1, 7))

    async def _lose(self, member, seconds):
        with self.disturbing(member.host, harm=Harm.MILD, is_lossy=True):
            member.host.interface.loss = self._random.choice((0.03, 0.1, 0.3))
            await asyncio.sleep(seconds)
            member.host.interface.loss = 0.0

    async def _cut(self, member, seconds, **options):
        hosts = self._random.sample([member.host, self._other_host(member)], 2)
        seeds = set(self._scenario.layout.seeds)
        harm = Harm.MILD if self._scenario.has_relays and seeds - set(hosts) else Harm.SEVERE
        sides = hosts[:1], hosts[1:]
        rule = self._world.cut(*sides, **options)
        await self._during(rule, seconds, sides=sides, harm=harm, drops_datagrams=True)

    async def _cut_one_way(self, member, seconds):
        await self._cut(member, seconds, one_way=True)

    async def _cut_protocol(self, member, seconds):
        protocol = self._random.choice((TCP, UDP))
        others = list(self._world.hosts.values())
        self._note(f"    the protocol is {protocol}")
        rule = self._world.cut(member.host, others, protocol=protocol)
        harm = Harm.severe_if(protocol is TCP, Harm.MILD)
        await self._during(rule, seconds, member.host, harm=harm, drops_datagrams=protocol is UDP)

    async def _partition(self, member, seconds):
        hosts = list(self._world.hosts.values())
        side = [host for host in hosts if host is member.host or self._random.random() < 0.3]
        self._note(f"    one side has {[host.name for host in side]}")
        sides = side, [host for host in hosts if host not in side]
        await self._during(self._world.cut(*sides), seconds, sides=sides, drops_datagrams=True)

    async def _reset(self, member, _seconds):
        with self.disturbing(member.host, harm=Harm.MILD):
            self._scenario.signal("reset", member.run)
            member.host.reset_connections()

    async def _throttle(self, member, seconds):
        with self.limiting(member.host, self._random.choice((1e5, 1e6))):
            await asyncio.sleep(seconds)

    async def _delay(self, member, seconds):
        """Let one protocol overtake the other. That is no reason for an exit."""
        protocol = self._random.choice((TCP, TCP, UDP))
        host = member.host

        def matches(packet, to):
            return packet.protocol is protocol and host in (packet.sender, to)

        with (
            self.disturbing(host, harm=Harm.NONE),
            self._world.delay(self._random.choice((0.02, 0.1)), matches),
        ):
            await asyncio.sleep(seconds)

    async def _move(self, member, _seconds):
        if not member.is_seed:
            with self.disturbing(
                member.host, harm=Harm.severe_if(not self._scenario.layout.is_local, Harm.MILD)
            ):
                member.host.interface.change_address()

    async def _disturb_router(self, member, _seconds):
        if (router := member.host.interface.link.router) is not None:
            with self.disturbing(router):
                router.forget()
                if router.nat and self._random.random() < 0.5:
                    router.outside.change_address()

    async def _drop_multicast(self, member, seconds):
        host = member.host
        rule = self._world.drop(lambda packet, to: to is host and packet.is_multicast)
        await self._during(rule, seconds, host, harm=Harm.MILD)

    async def _drop_handshakes(self, member, seconds):
        """Let no new connection through in one direction, while the existing ones work."""
        host = member.host
        is_outgoing = self._random.random() < 0.5

        def matches(packet, to):
            is_opening = packet.protocol is TCP and packet.header.kind is SYN
            end = packet.sender if is_outgoing else to
            return is_opening and end is host

        await asyncio.gather(self._during(self._world.drop(matches), seconds, host), self._provoke("restart"))

    async def _flap(self, member, seconds):
        """Break a host's connections again and again, each time after a random number of bytes."""
        host = member.host
        random = self._random
        deadline = self._world.now + min(seconds, 3 if self._scenario.sends_little else 15)
        with self.disturbing(host):
            while self._world.now < deadline:
                if random.random() < 0.15:
                    self._scenario.publishers[0].run.wants_burst.set()
                with self.cut_after(host, int(10 ** random.uniform(2.5, 5.3))) as was_cut:
                    await asyncio.wait([was_cut], timeout=1.5)
                    await asyncio.sleep(random.choice((0.1, 0.1, 1)))
                await self._reset(member, 0)

    @contextmanager
    def cut_after(self, host, size):
        """Let only this many more bytes of TCP through a host's port. Yields a future for the last of them."""
        was_cut = self._world.loop.create_future()

        def matches(packet, to):
            nonlocal size
            if packet.protocol is not TCP or host not in (packet.sender, to):
                return False
            if size <= 0:
                return True
            if len(packet.data) >= size:
                packet.data = packet.data[:size]
                was_cut.set_result(None)
            size -= len(packet.data)
            return False

        with self._world.drop(matches):
            yield was_cut

    async def _congest(self, member, seconds):
        """Have a member catch up on one burst through a slow port, while the next burst is published."""
        publisher = self._scenario.publishers[0]

        async def publish_and_reset():
            for _ in range(2):
                await self._reset(member, 0)
                publisher.run.wants_burst.set()
                await asyncio.sleep(self._random.uniform(0.5, 4))

        await asyncio.gather(self.apply("throttle", member, min(seconds, 12)), publish_and_reset())

    # Processes

    def _pausing(self, member, seconds=0):
        # "It is kept for `2 * expired`." Members behind NAT depend on their seeds.
        return self.disturbing(member.host, harm=Harm.severe_if(seconds > 50 or member.is_seed, Harm.NONE))

    async def _stop(self, member, seconds):
        with self._pausing(member, seconds):
            member.run.process.stop()
            await self._burst(member, seconds)
            member.run.process.resume()

    async def _suspend(self, member, seconds):
        """Freeze a whole machine. Its peers drop it, while it sees no reason to drop them."""
        member.run.process.stop()
        await self._silence(member, seconds)
        member.run.process.resume()

    async def _block(self, member, seconds):
        with self._pausing(member, seconds):
            member.run.process.block(seconds)
            await asyncio.sleep(seconds)

    async def _slow_down(self, member, seconds):
        with self.disturbing(member.host, harm=Harm.NONE):
            member.run.process.callback_time = self._random.choice((0.001, 0.01))
            await asyncio.sleep(seconds)
            member.run.process.callback_time = 0.0

    async def _kill(self, member, seconds):
        member.run.kill()
        await self._start_after(member, seconds)

    async def _crash(self, member, seconds):
        member.run.kill(with_host=True)
        if member.run.has_vanished:
            await self._silence(member, seconds)
            member.start()
        else:
            await self._start_after(member, seconds)

    async def _restart(self, member, seconds):
        with self._pausing(member):
            await member.run.leave(fails=self._random.random() < 0.3)
        await self._start_after(member, seconds)

    async def _start_after(self, member, seconds):
        with self._pausing(member):
            await asyncio.sleep(seconds)
        member.start()

    async def _burst(self, member, seconds):
        """Have a publisher send a burst, which overflows queues if a subscriber is away or slow."""
        for _ in range(2):
            if self._random.random() < 0.5 and not self._scenario.drills:
                self._scenario.publishers[0].run.wants_burst.set()
            await asyncio.sleep(seconds / 2)

    # Keys

    async def _change_keys(self, seconds):
        scenario = self._scenario
        random = self._random
        if random.random() < 0.6:
            return
        await asyncio.sleep(random.uniform(0, seconds))
        *others, last = [member for member in scenario.members if not member.is_seed]
        if scenario.security.can_rotate:
            # A secret spreads for a month before it takes effect. Either step may meet the other faults.
            everyone = scenario.members + ([scenario.sensor.member] if scenario.sensor else [])
            members, delay = random.choice((([self._any_member()], 30 * 86_400), (everyone, 10)))
            self._note(
                f"FAULT {[member.name for member in members]} learn of a secret that begins in {delay} s"
            )
            scenario.security.rotate([member.name for member in members], delay)
        elif scenario.security.can_revoke and len(others) > 1:
            self._note(f"FAULT {last.name} is revoked")
            last.revoked_at = self._world.now
            scenario.security.revoke(last.name, random.choice(others))
