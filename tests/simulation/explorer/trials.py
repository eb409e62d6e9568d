"""The last part of a scenario: a new publisher and a newcomer go through one transition, and a fault interrupts it.

Some bugs need several conditions at once, such as a long catch-up, a slow port and a busy publisher. Independent faults
rarely bring those together, and a later restart often erases the damage. A *trial* sets up the conditions, leaves the
fault, its victim and its timing to the seed, and lets nothing else happen before the invariants are checked.
"""

import asyncio
import random
from contextlib import contextmanager

from ..world.network import TCP, UDP
from ..world.tcp import SYN
from . import interest, programs
from .faults import Harm

_OUTAGES = ("silence", "unplug", "suspend")
TRANSITIONS = ("first-catch-up", "resumption", "change-of-interest", "replay", "new-topic")
"""Those that any layout allows, and that can therefore be chosen by name."""


class Trial:
    def __init__(self, scenario, publisher, newcomer):
        self._scenario = scenario
        self._world = scenario.world
        self._faults = scenario.faults
        self._publisher = publisher
        self._newcomer = newcomer
        self._random = random.Random(f"trial {scenario.seed}")
        self._has_flooded = False

    @property
    def catch_up_time(self):
        """The seconds that the path needs for the flood. Each subscription has a catch-up of its own."""
        if not self._has_flooded:
            return 0.0
        readers = sum(
            stream.matches(f"s/{self._publisher.name}/flood0") for stream in self._newcomer.run.streams
        )
        return self._scenario.layout.transfer_time(readers * programs.FLOOD_BYTES)

    async def play(self, name=None):
        """Start both members, and return when the fault has ended. Without a name, the seed chooses the transition."""
        transitions = [self._first_catch_up, self._first_catch_up, self._resumption, self._change_of_interest]
        transitions += [self._replay, self._new_topic]
        if not self._scenario.layout.is_local:  # On a link, beacons repair these at once.
            transitions += [self._arrival, self._departure]
        if self._scenario.has_fixed_ports:
            transitions += [self._succession] * 3
        if self._has_two_paths:  # Few layouts allow this transition, so most of their trials take it.
            transitions += [self._return_to_direct_path] * 12
        transition = self._random.choice(transitions)
        if name is not None:
            transition = getattr(self, f"_{name.replace('-', '_')}")
        self._scenario.timeline.note(f"TRIAL of{transition.__name__.replace('_', ' ')}")
        self._publisher.programs = [programs.watch, programs.echo, programs.publish_slowly]
        self._newcomer.programs = [programs.watch, programs.echo]
        self._publisher.start()
        await asyncio.sleep(2)
        await transition()

    @property
    def _has_two_paths(self):
        """Whether datagrams between the two members can take either a router or a hub."""
        is_apart = self._publisher.host.interface.link is not self._newcomer.host.interface.link
        return is_apart and self._scenario.layout.kind == "routed" and self._scenario.has_relays

    # Transitions

    async def _arrival(self):
        """Let the newcomer start while packets pass in only one direction, and subscribe as soon as it has a peer."""
        random = self._random
        victim = random.choice((self._publisher, self._newcomer))
        with self._blocking(random.choice((TCP, UDP)), victim, Harm.SEVERE):
            await self._join()
            self._subscribe()
            await asyncio.sleep(random.choice((1, 8, 45)) * random.uniform(0.7, 1.2))

    async def _first_catch_up(self):
        """Interrupt a subscription's first catch-up."""
        await self._join()
        with self._overload():
            self._subscribe()
            await self._faults.apply("silence", self._newcomer, 0.8)
            await asyncio.wait([self._scenario.next_signal("catch-up")], timeout=3)
            await self._interrupt()

    async def _resumption(self):
        """Let a subscriber catch up after a short outage while more is published, and sometimes interrupt that too."""
        await self._join()
        self._subscribe()
        await asyncio.sleep(1)
        with self._overload() as flood:
            await asyncio.sleep(0.2)
            await self._faults.apply("silence", self._newcomer, self._random.uniform(0.8, 1.8))
            if self._random.random() < 0.5:
                self._subscribe()
                await asyncio.sleep(0)
            await self._faults.apply("reset", self._newcomer, 0)
            if self._random.random() < 0.3:
                await self._interrupt()
            await flood

    async def _replay(self):
        """Publish less during an outage than the publisher's history holds."""
        await self._join()
        await asyncio.sleep(
            self._scenario.invariants.meeting_time
        )  # On a slow path, `_join` does not wait that long.
        self._subscribe()
        await asyncio.sleep(self._random.choice((0.5, 3)))
        self._publisher.run.add(programs.trickle)
        seconds = self._random.uniform(0.3, self._random.choice((10, 110)))
        await self._faults.apply(self._random.choice(_OUTAGES), self._newcomer, seconds)
        await self._faults.apply("reset", self._newcomer, 0)
        await asyncio.sleep(self._scenario.invariants.meeting_time)
        self._scenario.invariants.check_replay(self._newcomer.run)

    async def _new_topic(self):
        """Publish the first messages that a subscriber wants, just before or during an outage that replay covers."""
        random = self._random
        invariants = self._scenario.invariants
        await self._join()
        self._newcomer.run.add(interest.read_inbox(self._newcomer))
        await asyncio.sleep(invariants.meeting_time + invariants.connecting_time)
        publisher = self._publisher.run
        reader = self._newcomer.run

        async def interrupt():
            await asyncio.sleep(
                random.uniform(0, 5) * self._scenario.layout.round_trip * random.choice((0, 0.02, 1))
            )
            victim = random.choice((self._publisher, self._newcomer))
            await self._faults.apply(random.choice(("silence", "unplug")), victim, random.uniform(0.3, 10))
            if random.random() < 0.5:
                await self._faults.apply("reset", victim, 0)

        giving = publisher.do(interest.give_order(publisher, self._newcomer, random.choice((1, 20))))
        topic, _ = await asyncio.gather(giving, interrupt())
        await asyncio.sleep(invariants.meeting_time + invariants.connecting_time)
        if not reader.streams[0].has_all(publisher, topic):
            self._scenario.timeline.violation("new topics", f"{reader.name} lacks {topic} after an outage")

    async def _change_of_interest(self):
        """Let a connected peer subscribe, which outdates its HELLO, before an outage that one side may not notice."""
        await self._join()
        await self._newcomer.run.add(programs.call_publisher)
        self._subscribe()
        await asyncio.sleep(self._random.choice((0, 0.5, 3)))
        await self._faults.apply(
            self._random.choice(("suspend", "suspend", "suspend", "silence")), self._newcomer, 12
        )
        if self._random.random() < 0.8:
            await self._faults.apply("reset", self._newcomer, 0)

    async def _succession(self):
        """Kill a member, and restart it on the same ports before it has exited, as a supervisor does."""
        await self._join()
        if self._random.random() < 0.5:
            self._subscribe()
        await asyncio.sleep(self._scenario.invariants.meeting_time + self._random.random())
        victim = self._random.choice((self._publisher, self._newcomer))
        self._scenario.timeline.note(f"FAULT {victim.run.name} is killed")
        victim.run.kill(with_host=self._random.random() < 0.3)
        await asyncio.sleep(self._random.choice((0.01, 0.1, 1)))
        victim.start()

    async def _departure(self):
        """Let the newcomer leave while its path changes, and while datagrams overtake what hubs forward."""
        await self._join()
        if self._scenario.has_relays and self._random.random() < 0.5:
            await asyncio.sleep(1)
            with self._blocking(UDP, self._newcomer, Harm.MILD):
                await asyncio.sleep(self._random.uniform(1.5, 3.5))
                await self._leave_slowly()
        else:
            await self._leave_slowly()
        await self._join()

    async def _return_to_direct_path(self):
        """Let a datagram overtake a goodbye. That takes several tries, because the window is short."""
        await self._join()
        for _ in range(4):
            await self._leave_before_direct_attempt()
            await asyncio.sleep(5)
            await self._join()

    # Steps

    async def _leave_before_direct_attempt(self):
        """Move the pair to a hub, and let the newcomer leave just before it tries UDP again."""
        await asyncio.sleep(1)
        world = self._world
        hosts = (self._newcomer.host, self._publisher.host)
        attempts = [0.0, 0.0]

        def is_attempt(packet, to):
            if matches := packet.protocol is UDP and (packet.sender, to) == hosts:
                attempts.append(world.now)
            return matches

        with (
            self._faults.disturbing(*hosts, harm=Harm.MILD),
            world.cut(*hosts[::-1], one_way=True, protocol=UDP),
        ):
            self._scenario.timeline.note("FAULT no datagram passes directly")
            with world.drop(is_attempt):
                await asyncio.sleep(self._random.uniform(15, 20))
                next_attempt = 2 * attempts[-1] - attempts[-2]
                await asyncio.sleep(next_attempt - world.now - self._random.uniform(0, 0.25))
            await self._leave_slowly()

    async def _join(self):
        self._newcomer.start()
        run = self._newcomer.run
        deadline = self._world.now + 3
        while run.node is None or (
            self._publisher.run.name not in run.present and self._world.now < deadline
        ):
            await asyncio.wait([self._scenario.next_signal("entered")], timeout=1)

    async def _leave_slowly(self):
        """Delay the newcomer's last segments as a retransmission would, but not its datagrams."""
        host = self._newcomer.host
        with self._world.delay(0.3, lambda packet, _: packet.protocol is TCP and packet.sender is host):
            await self._newcomer.run.leave()

    def _subscribe(self):
        for pattern in self._random.choice(([""], ["k/**", "s/"], ["k/**", ""], ["s/", ""])):
            self._newcomer.run.add(programs.subscribe(pattern))

    async def _interrupt(self):
        """Begin an outage after a random number of bytes. The connections do not survive it."""
        random = self._random
        newcomer = self._newcomer
        size = int(10 ** random.uniform(3.5, 5))
        seconds = random.choice((0.1, 3, 8, 12))
        with self._faults.disturbing(newcomer.host), self._faults.cut_after(newcomer.host, size) as was_cut:
            await asyncio.wait([was_cut], timeout=1.5)
            await asyncio.sleep(0.5)  # The last bytes are still queued for the port.
            await self._faults.apply(random.choice(_OUTAGES), newcomer, seconds)
        await self._faults.apply("reset", newcomer, 0)

    @contextmanager
    def _overload(self):
        """Publish faster than the newcomer's port carries. Yields the task that does so."""
        self._has_flooded = True
        with self._faults.limiting(self._newcomer.host, self._random.uniform(1e5, 2e5)):
            yield self._publisher.run.add(programs.flood)

    @contextmanager
    def _blocking(self, protocol, member, harm):
        """Let no datagram or no new connection reach a member, while its own pass."""

        def matches(packet, to):
            is_incoming = packet.protocol is protocol and to is member.host
            return is_incoming and (protocol is UDP or packet.header.kind is SYN)

        self._scenario.timeline.note(f"FAULT {member.name} accepts no {protocol}")
        with self._faults.disturbing(member.host, harm=harm), self._world.drop(matches):
            yield
        self._scenario.timeline.note(f"END {member.name} accepts {protocol} again")
