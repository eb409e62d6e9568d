"""One seed's scenario: members start, faults strike, the network heals, members depart, and two return for a trial."""

import asyncio
import random
import time
from collections import defaultdict
from math import inf

from covey.mesh.config import SMALL_MESH

from ..world.network import TCP
from . import interest, programs
from .drills import DRILLS, Drills
from .faults import PATIENT_TIMEOUTS, Faults
from .invariants import Invariants
from .layouts import BRIEF_KINDS, NAMES, Layout, limits
from .members import Member
from .security import MODES
from .sensors import Sensor
from .trials import Trial

_MODES = ("open", "secret", "pinned", "authority", "open", "secret", "open")
_BY_INTEREST = (0,)
_MIXED = (0, 2, 3, SMALL_MESH)
_USUAL = (SMALL_MESH,)
"""The sizes of the mesh above which nodes connect by interest. Mixed meshes cross them as members come and go."""
_FAULT_TIME = 30.0
_LONG_OUTAGE = 3600.0
_LONG_OUTAGE_EVERY = 100
"""Every hundredth seed has an outage of an hour, in a small mesh."""
_MAX_DRILL_TIME = 900.0
_DRILLS_EVERY = 4
_DRILL_COUNT = 7
"""Every fourth seed plays some drills instead of random faults."""


def drills_of(seed):
    """Return the names of the drills that a seed plays. Consecutive seeds with drills take turns through all."""
    turn, rest = divmod(seed, _DRILLS_EVERY)
    if rest != _DRILLS_EVERY - 1:
        return []
    names = list(DRILLS)
    return [names[(turn * _DRILL_COUNT + step) % len(names)] for step in range(_DRILL_COUNT)]


class Scenario:
    """Everything that a seed chooses.

    Attributes:
        runs: every process so far, by its name, which is also its node's.
        drills: the names of the drills that it consists of, if any.
        is_brief: whether it only tests that a mesh without topics heals after a few faults, and then detects a death.
        has_fixed_ports: whether a member that restarts takes the ports of its previous run, as a service does.
        small_meshes: the values from which each run takes its `small_mesh`.
        has_disjoint_topics: whether most subscriptions concern one member, and topics appear late.
        sensor: runs short-lived publishers beside the members, if there are any.
        is_healed: whether all faults have ended.
        dozing_until: the end of a long outage, during which programs do little.
        tcp_delay: the seconds by which all TCP segments are delayed while members depart.
        departures_at, cpu_time_at_departures: when the first member departs, after which the mesh is smaller.
    """

    def __init__(self, world, timeline, folder, size=None, faults=None, *, is_brief=False, drills=()):
        self.world = world
        self.timeline = timeline
        self.folder = folder
        self.seed = world.seed
        self.random = random.Random(f"scenario {self.seed}")
        self.is_brief = is_brief
        self.drills = drills
        self.has_long_outage = self.seed % _LONG_OUTAGE_EVERY == 0 and not is_brief
        usual_size = self.random.choice((2, 3) if self.has_long_outage else (2, 2, 3, 3, 3, 4, 6))
        if drills:
            self.layout = Layout(world, self.random, 4, for_drills=True)
        elif is_brief:
            self.layout = Layout(world, self.random, size or self.random.choice((3, 4)), BRIEF_KINDS)
        else:
            self.layout = Layout(
                world, self.random, size or usual_size, has_sensor=self.random.random() < 0.25
            )
        self.size = len(self.layout.seeds) + len(self.layout.hosts)
        self.has_trial = not (faults or self.is_large)
        self.mode = _MODES[self.seed % len(_MODES)]
        self.has_tight_limits = self.random.random() < 0.5
        self.has_fixed_ports = random.Random(f"ports {self.seed}").random() < 0.25
        self.small_meshes = self.random.choices((_BY_INTEREST, _MIXED, _USUAL), (0.5, 0.15, 0.35))[0]
        share = 0.3 if self.small_meshes is _USUAL else 0.7
        self.has_disjoint_topics = self.random.random() < share and not (drills or is_brief)
        self.faults = Faults(self, random.Random(f"faults {self.seed}"), faults)
        self.invariants = Invariants(self)
        self.security = None
        self.sensor = None
        self.has_relays = False
        self.members = []
        self.runs = {}
        self.is_healed = False
        self.dozing_until = 0.0
        self.tcp_delay = 0.0
        self.departures_at = None
        self.cpu_time_at_departures = None
        self._waiters = defaultdict(list)

    def __str__(self):
        size = "drills" if self.drills else f"{self.size} nodes"
        features = {
            "tight limits": self.has_tight_limits,
            "by interest": self.small_meshes is _BY_INTEREST,
            "partly by interest": self.small_meshes is _MIXED,
            "disjoint topics": self.has_disjoint_topics,
            "sensor": self.layout.sensor_host is not None,
        }
        return ", ".join([str(self.layout), self.mode, size, *filter(features.get, features)])

    @property
    def now(self):
        return self.world.now

    @property
    def is_large(self):
        """Whether the mesh mainly tests membership. Its programs send less, because small meshes test delivery."""
        return self.size > 4

    @property
    def sends_little(self):
        """Whether bursts are short, because they would cost much CPU time or fill a slow path for minutes."""
        return self.is_large or self.layout.is_thin

    @property
    def publishers(self):
        publishing = {programs.publish, programs.publish_slowly}
        return [member for member in self.members if publishing & set(member.programs)] or self.members

    def signal(self, moment, run):
        """Tell the faults that wait for a moment that a run has reached it."""
        for waiter in self._waiters.pop(moment, ()):
            waiter.set_result(run)

    def next_signal(self, moment):
        waiter = self.world.loop.create_future()
        self._waiters[moment].append(waiter)
        return waiter

    async def play(self):
        self._create_members()
        with limits(self.world, tight=self.has_tight_limits):
            for member in self.random.sample(self.members, len(self.members)):
                member.start()
                await asyncio.sleep(self.random.expovariate(50))
            watching = asyncio.create_task(self.invariants.watch_views())
            await asyncio.sleep(self.random.choice((0, 0.01, 3, 3)))
            seconds = _FAULT_TIME
            if self.is_brief:
                seconds /= 6
            elif self.has_long_outage:
                seconds /= 3
            async with asyncio.TaskGroup() as group:
                group.create_task(self.faults.run(seconds))
                if self.sensor is not None:
                    group.create_task(self.sensor.report_for(seconds))
            if self.has_long_outage:
                await self.faults.long_outage(_LONG_OUTAGE)
            self.is_healed = True
            self.timeline.note("HEALED")
            if self.is_brief:
                await asyncio.gather(
                    self.invariants.check_calls(), asyncio.sleep(self.invariants.meeting_time + 5)
                )
                self.invariants.check_liveness()
                victim = self.random.choice([member.run for member in self.members if not member.is_seed])
                self._kill(victim)
                await self.invariants.check_removal(victim)
                return
            await self._check_healing(watching)
            if self.sensor is not None:
                self.sensor.check_claims()
                await self.sensor.report()
            if self.random.random() < 0.4:
                await self._roam()
            if not self.timeline.violations:
                await self._depart()
            if self.has_trial and not self.timeline.violations:
                await self._hold_trial()

    async def play_trial(self, transition=None):
        """Skip everything before the trial."""
        await self._start_seeds()
        await self._hold_trial(transition)

    async def play_drills(self):
        with limits(self.world, tight=self.has_tight_limits):
            await self._start_seeds()
            watching = asyncio.create_task(self.invariants.watch_views())
            drills = Drills(self, [member for member in self.members if not member.is_seed][:3])
            for name in self.drills:
                async with asyncio.timeout(_MAX_DRILL_TIME):
                    await drills.play(name)
                if self.timeline.violations:
                    break
            watching.cancel()

    async def _start_seeds(self):
        self._create_members()
        for member in self.members:
            if member.is_seed:
                member.start()
        await asyncio.sleep(5)

    async def _check_healing(self, watching, catch_up_time=0.0):
        healed_at = self.now
        seconds = max(self.invariants.healing_time, catch_up_time)
        queue_delay = self.layout.queue_delay if catch_up_time else 0.0
        await asyncio.gather(self.invariants.check_calls(queue_delay), asyncio.sleep(seconds))
        await self.invariants.wait_for_late_exits(healed_at)
        watching.cancel()
        self.timeline.note("CHECK")
        interest.check_connections(self, [member.run for member in self.members if member.revoked_at == inf])
        await self.invariants.check_recovery()

    async def _roam(self):
        """Let a member that has announced a long silence lose all packets. No other fault can excuse an exit now."""
        roamers = [member for member in self.members if self.faults.longest_gap(member.host)]
        if not roamers:
            return
        member = self.random.choice(roamers)
        self.timeline.note("ROAMING")
        await self.faults.apply(
            "silence", member, self.random.uniform(4, self.faults.longest_gap(member.host))
        )
        await asyncio.sleep(self.invariants.meeting_time + 0.1)

    async def _hold_trial(self, transition=None):
        """End the surviving member, and take new runs of the first two through a trial."""
        members = [member for member in self.members if not member.is_seed]
        for member in members:
            if member.runs and member.run.is_alive:
                await member.run.leave()
            member.host.plug()
        self.members = [member for member in self.members if member not in members[2:]]
        self.dozing_until = 0.0
        with limits(self.world, tight=True):
            watching = asyncio.create_task(self.invariants.watch_views())
            trial = Trial(self, *members[:2])
            await trial.play(transition)
            self.timeline.note("HEALED")
            await self._check_healing(watching, trial.catch_up_time)

    def _create_members(self):
        layout = self.layout
        self.security = MODES[self.mode](self.folder)
        options = {"multicast": self.random.choice((None, True, False))}
        options["relay"] = self.has_relays = layout.needs_relays or self.random.random() < 0.6
        for host in layout.seeds:
            seed_options = {
                "gossip_bind": "tcp://*:5670",
                "seeds": [s.address for s in layout.seeds if s is not host],
            }
            self.members.append(Member(self, host.name, host, [programs.watch, programs.echo], seed_options))
        options["seeds"] = [host.address for host in layout.seeds]
        chosen = self._choose_programs(len(layout.hosts))
        for name, host, its_programs in zip(NAMES, layout.hosts, chosen, strict=False):
            is_restricted = self.security.can_restrict and self.random.random() < 0.4 and not self.drills
            # Its pairs outlast outages that separate the others.
            is_patient = self.random.random() < 0.25 and not self.drills
            its_options = options | PATIENT_TIMEOUTS if is_patient else options
            if self.has_fixed_ports:
                port = 26700 + 2 * len(self.members)
                its_options = its_options | {"ports": f"{port}-{port + 1}"}
            self.members.append(
                Member(self, name, host, its_programs, its_options, is_restricted=is_restricted)
            )
        if self.has_disjoint_topics:
            for member in self.members[len(layout.seeds) :]:
                member.programs.append(interest.read_inbox(member))
                member.programs += [interest.give_orders] * (self.random.random() < 0.5)
        if layout.sensor_host is not None:
            self.sensor = Sensor(self, Member(self, "sensor", layout.sensor_host, [], options))
            self.security.enroll("sensor", restricted=False)
            self.random.choice(chosen).append(programs.subscribe("s/*/reading"))
        self.timeline.note(f"seed {self.seed}: {self}")
        for member in self.members:
            self.security.enroll(member.name, restricted=member.is_restricted)
            addresses = " ".join(interface.address for interface in member.host.interfaces)
            doing = ", ".join(program.__name__ for program in member.programs[2:]) or "only answers calls"
            clock = f"clock {member.host.clock_offset:+g} s{', Wi-Fi' * member.host.interface.is_wifi}"
            self.timeline.note(f"{member.name} at {addresses}, {clock}: {doing}; {member.options}")

    def _choose_programs(self, count):
        if self.drills:
            return [[] for _ in range(count)]
        if self.is_brief:
            return programs.choose_brief_programs(self.random, count)
        return programs.choose_programs(self.random, count, are_disjoint=self.has_disjoint_topics)

    async def _depart(self):
        """End all but one member and the seeds, in order or not, and check that nothing is left of them."""
        self.timeline.note("DEPARTURES")
        self.departures_at = self.now
        self.cpu_time_at_departures = time.process_time()
        members = [member for member in self.members if not member.is_seed]
        admitted = [member for member in members if member.revoked_at == inf]
        survivor = self.random.choice(admitted)
        if random.Random(f"survivor {self.seed}").random() < 0.7:  # Only a surviving keeper can be checked.
            survivor = next((member for member in admitted if programs.keep in member.programs), survivor)
        if self.random.random() < 0.5:  # Datagrams then overtake the goodbyes on connections.
            self.tcp_delay = self.random.choice((0.02, 0.1))
        delay = self.world.delay(self.tcp_delay, lambda packet, _: packet.protocol is TCP)
        if visitors := [member for member in admitted if member is not survivor]:
            await self._visit(self.random.choice(visitors))
        self.dozing_until = inf
        for member in members:
            if member is not survivor and self.random.random() < 0.5:
                await self._leave(member.run, fails=member.run.random.random() < 0.4)
            elif member is not survivor:
                if self.has_disjoint_topics:
                    await member.run.do(interest.leave_will(member.run, survivor))
                self._kill(member.run)
        await self.invariants.check_cleanup([member.run for member in self.members if member.run.is_alive])
        interest.check_wills(self)
        delay.remove()
        self.tcp_delay = 0.0

    async def _leave(self, run, *, fails=False):
        """End a run in order. If it has passed the check of recovery, its last messages must be accounted for."""
        if run.started_at < self.departures_at and run.member.revoked_at == inf:
            await run.add(programs.publish_last_burst)
        await run.leave(fails=fails)

    def _kill(self, run):
        run.kill(with_host=self.random.random() < 0.4)
        self.timeline.note(f"FAULT {run.name} {'vanishes' if run.has_vanished else 'is killed'}")
        if run.has_vanished:
            run.host.unplug()

    async def _visit(self, member):
        """Run a member briefly, several times, as cron does. No fault can excuse a lost goodbye now."""
        for _ in range(self.random.randint(0, 2 if self.is_large else 4)):
            await self._leave(member.run)
            member.start()
            if self.random.random() < 0.7:
                await asyncio.wait([self.next_signal("entered")], timeout=3)
            await asyncio.sleep(10 ** self.random.uniform(-3, 0.3))
