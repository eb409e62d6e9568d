"""One seed's scenario for `--state`: programs, keepers and MQTT brokers change a few topics while they come and go.

In most seeds, the clocks of keepers and brokers also step both ways or start in 1970, or all hosts lose power. In any
seed, a program that has lost power may boot in 1970.

Its invariants:

- *state*: once the mesh is quiet, new subscriptions, `get` and MQTT clients agree on the current value of each topic.
  So do running subscriptions, unless their value was deleted or has vanished with its publisher. That includes the last
  words of nodes that die at the same instant, of which a new MQTT client gets only the current ones.
- *convergence*: by then, a stored value that is current has replaced the copies of all keepers and brokers.
- *last words*: by then, no value is current whose author has died with last words on its topic.
- *replaced*: at no time does a keeper or broker return to a value that it has seen replaced (`holders.py`).
- *last write*: once the mesh is quiet, `get` has the last write of a topic's only writer (`writes.py`).
- *events*: at the end, a message without `keep` changes no value that `get` returns.
- *silence*: while a keeper is paused, `get` returns the topics that it returned before, or raises an error.

The manual admits four kinds of disagreement, which are reported without failing:

- *shared last words*: holders disagree about last words on a topic that has several writers.
- *wrong clock*: a holder has the wrong one of two values, and since the first, the clock of some holder has changed,
  or a program has restored a value on that topic with a date from before its own clock changed. That would excuse
  most faults too, so the command line plays such a seed again with right clocks.
- *missed will*: a broker has restored a device's value from its file, although a keeper has that device's will.
- *stored will*: a keeper was off while a device changed its value, and has started before the device's broker was back.
  The will in the keeper's file then replaces that value.

Readers may differ only on a topic on which holders disagree in one of these ways, or if the first two coincide. They
may also differ about a value that a wrong clock has put into the future, once its date has come.
"""

import asyncio
import itertools
import random
import shutil
import time
from contextlib import suppress
from functools import partial
from math import inf
from pathlib import Path

from covey.errors import IncompleteResult, NotStored
from covey.mesh.topics.state.dates import MAX_CLOCK_ERROR
from covey.mqtt.broker import ClientLimits
from covey.mqtt.server import MqttServer
from covey.mqtt.sessions.access import OpenAccess
from covey.tools.commands.pub import wait_for_subscribers

from ..mqtt.site import PORT, Device, retained_at
from .holders import HolderHistory, values_of_broker, values_of_keeper
from .writes import Writes

_SHARED = ("house/config", "house/mode")
_ROUNDS = 3
_STEPS = 12
_QUIET_TIME = 30.0
_ENDS = ("exits", "is killed", "loses power")
_PAUSES = (0.3, 0.3, 1.0, 6.0)
"""Seconds between steps. Values that are closer together than clocks can tell have no order to agree on."""
_CLOCK_STEPS = (-3600, -5, 5, 3600)
_SAMPLING_INTERVAL = 0.25
_RECONNECTION_TIME = 10.0
"""Seconds within which a host that was cut off has found the others again."""
_HEAD_START = 3.0
"""Seconds by which a broker must start before a keeper to count as the first."""


class Role:
    """A program that runs on one host, again and again."""

    def __init__(self, host, kind):
        self.host = host
        self.kind = kind
        self.process = None
        self.started_at = inf
        """When this run began; infinite if it has ended."""
        self.cut_off_until = -inf
        self.wills = {}
        """The topic of each will of this run, and of its devices."""
        self.saved = None
        """The topic, value and date that a program restores when it starts."""
        self.devices = {}
        self.values_before_will = {}
        """For each topic on which this run has had last words from its start, the values that they must replace."""
        self.read_values = None
        """Returns what a running keeper or broker takes for current."""
        self.history = HolderHistory()
        self.has_lost_power = False
        self.clock_offset = 0
        """How wrong the seed makes its clock. In a replay with right clocks, the host does not follow this."""
        self.clock_set_at = -inf
        self.stopped_at = inf
        self._path = None

    @property
    def reachable_since(self):
        return max(self.started_at, self.cut_off_until + _RECONNECTION_TIME)

    def next_file(self, folder):
        """Return a copy of the last run's database, on which a killed process still has its lock."""
        path = folder / f"{self.host.name}-{len(self.host.processes)}.db"
        for suffix in ("", "-wal"):
            if self._path is not None and Path(f"{self._path}{suffix}").exists():
                shutil.copy(f"{self._path}{suffix}", f"{path}{suffix}")
        self._path = path
        return path


class StateScenario:
    """Has the attributes of `Scenario` that the command line reads."""

    departures_at = None

    def __init__(self, world, timeline, folder, *, has_right_clocks=False):
        self._has_right_clocks = has_right_clocks
        self._world = world
        self._timeline = timeline
        self._folder = folder
        self._random = random.Random(f"state {world.seed}")
        lan = world.link()
        counts = {"program": 3, "keeper": self._random.randint(0, 2), "broker": self._random.randint(1, 2)}
        self._roles = [
            Role(world.host(f"{kind}{number}", lan), kind)
            for kind, count in counts.items()
            for number in range(count)
        ]
        self._watcher, self._visitor = world.host("watcher", lan), world.host("visitor", lan)
        self._clients = world.host("clients", lan).process()
        self._has_offsets = self._random.random() < 0.3
        for role in self._roles if self._has_offsets else ():
            role.clock_offset = self._random.choice((0, -3600, 3600))
            role.host.clock_offset = 0 if has_right_clocks else role.clock_offset
        # A separate generator leaves the steps of a seed the same wherever its last words go.
        self._will_topics = random.Random(f"last words {world.seed}")
        self._deaths = random.Random(f"deaths {world.seed}")
        self._clocks = random.Random(f"clocks {world.seed}")
        self._program_clocks = random.Random(f"program clocks {world.seed}")
        self._has_bad_clocks = self._clocks.random() < 0.6
        self._has_power_failures = self._clocks.random() < 0.6
        self._misdated_at = -inf
        """When the clock of a holder may last have falsified the dates of earlier values."""
        self._restored_at = {}
        """The same for the clock of a program, by the topic on which it has restored a value."""
        self._device_wills = []
        """The time, topic and value of each will with which a device has connected."""
        self._device_values = []
        """The time, topic, value and broker of each message of a device."""
        self._stored_wills = set()
        """The pairs of a will in a keeper's file and a later value that it may replace."""
        self._postdated = {}
        """The values that were restored with a date in the future, and when each stops ranking lowest."""
        self._writes = Writes([role for role in self._roles if role.kind == "keeper"])
        self._disputes = {}
        """The topics on which holders disagree in an accepted way at this check, each with the kind."""
        self._running_readers = []
        self._dead_values = set()
        """Those that their authors' last words have replaced."""
        self._withdrawn_at = {}
        """When a program has last called `forget` on each topic."""
        self.size = len(self._roles) + 2
        self._description = ", ".join(f"{count} {kind}s" for kind, count in counts.items())
        self._numbers = itertools.count()
        self._times = {}
        """When each value was published. Last words have no time while their author runs."""
        self._forgotten_at = {}
        self._holder_away_until = -inf
        """Until when a keeper or broker was last away, so that last words may have vanished or never reached it."""
        self._outages = []

    def __str__(self):
        faults = {
            "clock offsets": self._has_offsets,
            "bad clocks": self._has_bad_clocks,
            "power failures": self._has_power_failures,
            "played with right clocks": self._has_right_clocks,
        }
        return ", ".join(["state", self._description, *(name for name, is_set in faults.items() if is_set)])

    async def play(self):
        if self._has_right_clocks:
            self._timeline.show("ALL CLOCKS ARE RIGHT in this run")
        sampling = asyncio.create_task(self._sample_holders())
        try:
            await self._play()
        finally:
            sampling.cancel()

    async def _play(self):
        for role in self._roles:
            await self._start(role)
        await self._start_watcher()
        await asyncio.sleep(3)
        steps = {
            self._publish: 5,
            self._use_device: 5,
            self._forget: 1,
            self._run_command: 2,
            self._stop_or_start: 5,
            self._cut_off: 2,
        }
        for _ in range(_ROUNDS):
            for step in self._random.choices([*steps], [*steps.values()], k=_STEPS):
                await step()
                if self._has_bad_clocks and self._clocks.random() < 0.25:
                    self._step_clock()
                self._correct_program_clocks()
                await asyncio.sleep(self._random.choice(_PAUSES))
            if self._deaths.random() < 0.5:
                await self._die_together()
            if self._has_power_failures and self._clocks.random() < 0.5:
                await self._fail_power()
            await asyncio.gather(*self._outages)
            for role in self._roles:
                if role.process is None and self._random.random() < 0.7:
                    await self._start(role)
            await asyncio.sleep(_QUIET_TIME)
            await self._check()
            if self._timeline.violations:
                return
        await self._check_events_and_silence()

    # Steps

    def _running(self, kind):
        return [role for role in self._roles if role.kind == kind and role.process is not None]

    def _new_value(self, word="value"):
        return f"{word}-{next(self._numbers)}".encode()

    def _new_will(self, role, topic):
        will = self._new_value("gone")
        role.wills[will] = topic
        self._writes.add_writer(topic, role.host.name)
        return will

    def _will_topic(self, name):
        """Return the topic for last words: their author's own, or one on which others publish too."""
        topic = self._will_topics.choice((f"house/{name}", _SHARED[0]))
        self._timeline.note(f"{name} has last words on {topic}")
        return topic

    def _note_published(self, who, topic, value, role=None):
        self._times[value] = self._world.now
        self._writes.add_writer(topic, who if role is None else role.host.name)
        self._writes.add_value(topic, value, role, self._world.now)
        self._timeline.note(f"{who} publishes {value} on {topic}")

    def _note_away(self, host, seconds=0):
        if any(role.host is host and role.kind != "program" for role in self._roles):
            self._holder_away_until = max(self._holder_away_until, self._world.now + seconds)

    async def _start_watcher(self):
        watcher = await self._watcher.start_node()
        self._running_readers = [await _follow(watcher, self._show), await _follow(watcher, latest=True)]

    def _show(self, message):
        self._timeline.show(f"    watcher gets {message.data} from {message.sender.name} on {message.topic}")

    async def _start(self, role):
        if role.kind == "program":
            has_no_battery = self._program_clocks.random() < 0.5
        else:
            has_no_battery = self._has_bad_clocks and self._clocks.random() < 0.5
        boots_in_1970 = role.has_lost_power and has_no_battery
        if boots_in_1970:
            if not self._has_right_clocks:
                self._timeline.note(f"FAULT {role.host.name} boots in 1970")
            self._set_clock(role, 10 - self._clients.call(time.time))
        if role.has_lost_power:
            role.host.booted_at = self._world.loop.now
        role.has_lost_power = False
        self._timeline.note(f"{role.host.name} starts")
        self._note_away(role.host)
        process = role.process = await role.host.start_node(role.host.name)
        role.started_at = self._world.now
        node, path = process.node, role.next_file(self._folder)
        if role.kind == "keeper":
            self._note_stored_wills(role)
            keeper = await process.enter(process.call(node.keeper, "house/**", path))
            role.read_values = partial(process.call, values_of_keeper, keeper)
        elif role.kind == "broker":
            server = await process.enter(
                process.call(MqttServer, node, OpenAccess(), ClientLimits(), str(path))
            )
            await process.run(server.listen(role.host.address, PORT))
            role.read_values = partial(process.call, values_of_broker, server.broker)
        else:
            if role.saved is not None and self._random.random() < 0.5:
                topic, value, sent = role.saved
                self._timeline.note(f"{role.host.name} restores {value}")
                self._dead_values.discard(value)
                if role.clock_set_at > self._times[value]:
                    self._restored_at[topic] = self._world.now
                if (lead := sent - process.call(time.time)) > 0:
                    self._postdated[value] = self._world.now + lead - MAX_CLOCK_ERROR / 1e9
                await process.run(node.keep(topic, value, sent=sent))
            will_topic = self._will_topic(role.host.name)
            await process.run(node.last_words(will_topic, self._new_will(role, will_topic), always=True))
            role.values_before_will = {will_topic: []}
            if boots_in_1970:  # By its own clock, this is older than all that it has said before.
                await self._publish_on(role, f"house/{role.host.name}")

    def _note_stored_wills(self, keeper):
        """Note which values of devices a starting keeper can learn of only from the file of their broker."""
        for published_at, topic, value, broker in self._device_values:
            is_missed = published_at > keeper.stopped_at
            is_broker_late = broker.started_at > max(published_at, self._world.now - _HEAD_START)
            if is_missed and is_broker_late:
                self._stored_wills.update(
                    (will, value)
                    for connected_at, will_topic, will in self._device_wills
                    if will_topic == topic and connected_at < keeper.stopped_at
                )

    async def _publish(self):
        if programs := self._running("program"):
            role = self._random.choice(programs)
            await self._publish_on(role, self._random.choice((*_SHARED, f"house/{role.host.name}")))

    async def _publish_on(self, role, topic):
        value = self._new_value()
        self._note_published(role.host.name, topic, value, role)
        role.values_before_will.get(topic, []).append(value)
        role.saved = topic, value, role.process.call(time.time)
        await role.process.run(role.process.node.publish(topic, value, keep=True))

    async def _forget(self):
        if programs := self._running("program"):
            role, topic = self._random.choice(programs), self._random.choice(_SHARED)
            self._timeline.note(f"{role.host.name} forgets {topic}")
            self._forgotten_at[topic] = self._world.now
            self._withdrawn_at[topic] = self._world.now
            self._writes.add_writer(topic, "forget")  # Afterwards, the last write need not count.
            role.values_before_will.pop(topic, None)
            await role.process.run(role.process.node.forget(topic))

    async def _use_device(self):
        if not (brokers := self._running("broker")):
            return
        role = self._random.choice(brokers)
        name, run = f"{role.host.name}-device", self._clients.run
        status = f"house/{name}"
        if name not in role.devices:
            will_topic = self._will_topic(name)
            will = self._new_will(role, will_topic)
            device = await run(Device.connect(role.process, name, will=(will_topic, will, 1, True)))
            role.devices[name] = device, will_topic, will
            self._device_wills.append((self._world.now, will_topic, will))
        device, will_topic, will = role.devices[name]
        topic = self._random.choice((*_SHARED, status, status))
        value = b"" if self._random.random() < 0.2 else self._new_value()
        self._note_published(name, topic, value, role)
        self._device_values.append((self._world.now, topic, value, role))
        if not value:
            self._forgotten_at[topic] = self._world.now
        await run(device.publish(topic, value, retain=True))
        if self._random.random() < 0.2:
            await asyncio.sleep(0.3)
            self._note_published(name, will_topic, will, role)
            del role.wills[will]
            await run(role.devices.pop(name)[0].abort())

    async def _run_command(self):
        """Do what `covey pub --retain` or `covey clear` does."""
        process, topic = await self._visitor.start_node(), self._random.choice(_SHARED)
        node, value = process.node, b"" if self._random.random() < 0.5 else self._new_value()

        await process.run(wait_for_subscribers(node, 2))
        self._note_published("a command", topic, value)
        try:
            names = await process.run(node.retain(topic, value) if value else node.clear(topic))
            self._timeline.note(f"confirmed by {names}")
        except NotStored as error:
            self._timeline.note(str(error))
        if not value:
            self._forgotten_at[topic] = self._world.now
        await process.exit()

    async def _stop_or_start(self):
        role = self._random.choice(self._roles)
        if role.process is None:
            await self._start(role)
            return
        await self._stop([role], self._random.choice(_ENDS))

    async def _die_together(self):
        """End several nodes that have last words on one topic at the same instant."""
        candidates = [*self._running("program"), *self._running("broker")]
        roles = self._deaths.sample(candidates, min(len(candidates), self._deaths.randint(2, 3)))
        topic = self._deaths.choice(_SHARED)
        for role in roles:
            will = self._new_will(role, topic)
            self._timeline.note(f"{role.host.name} has last words {will} on {topic}")
            if role.kind == "program":
                await role.process.run(role.process.node.last_words(topic, will, always=True))
            else:
                connecting = Device.connect(role.process, will.decode(), will=(topic, will, 1, True))
                role.devices[will] = await self._clients.run(connecting), topic, will
        await asyncio.sleep(2)
        await self._stop(roles, self._deaths.choice(_ENDS))
        await asyncio.sleep(self._deaths.choice(_PAUSES))

    def _step_clock(self):
        """Set the clock of a keeper or broker: correctly if it is wrong, or else wrongly."""
        role = self._clocks.choice([role for role in self._roles if role.kind != "program"])
        is_in_1970 = role.clock_offset < -1e9
        if is_in_1970 or (role.clock_offset and self._clocks.random() < 0.7):
            self._set_clock(role, 0)
        else:
            self._set_clock(role, role.clock_offset + self._clocks.choice(_CLOCK_STEPS))

    def _correct_program_clocks(self):
        for role in self._running("program"):
            if role.clock_offset < -1e9 and self._program_clocks.random() < 0.1:
                self._set_clock(role, 0)

    def _set_clock(self, role, offset):
        role.clock_offset = offset
        if self._has_right_clocks:
            return
        role.host.clock_offset = offset
        role.clock_set_at = self._world.now
        self._timeline.note(f"FAULT the clock of {role.host.name} is set to {offset:+g} s")
        if role.kind != "program":
            self._misdated_at = self._world.now

    async def _fail_power(self):
        """Let all hosts lose power. Most boot again, in any order."""
        self._timeline.note("FAULT the power fails")
        self._watcher.crash()
        await self._stop([role for role in self._roles if role.process is not None], "loses power")
        for role in self._roles:
            role.has_lost_power = True
        await asyncio.sleep(self._clocks.choice((1, 60)))
        await self._start_watcher()
        for role in self._clocks.sample(self._roles, len(self._roles)):
            if self._clocks.random() < (0.5 if role.kind == "program" else 0.9):
                await self._start(role)
                await asyncio.sleep(self._clocks.choice(_PAUSES))

    async def _stop(self, roles, how):
        exits = []
        for role in roles:
            self._timeline.note(f"FAULT {role.host.name} {how}")
            self._times |= dict.fromkeys(role.wills, self._world.now)
            # Of several wills of one node on a topic, the last one counts.
            for topic, will in {topic: will for will, topic in role.wills.items()}.items():
                self._writes.add_death(topic, will, role, self._world.now)
            self._note_away(role.host)
            self._dead_values.update(*role.values_before_will.values())
            role.read_values = None
            role.stopped_at = self._world.now
            role.has_lost_power = how == "loses power"
            if role.kind == "broker" and how != "exits":
                role.history.lose_unwritten(self._world.now)
            if how == "exits":
                exits.append(role.process.exit())
            elif how == "is killed":
                role.process.kill()
            else:
                role.host.crash()
            role.process, role.wills, role.started_at = None, {}, inf
        await asyncio.gather(*exits)
        for role in roles:
            for device, _, _ in role.devices.values():
                await self._clients.run(device.abort())
            role.devices = {}

    async def _cut_off(self):
        host = self._random.choice([self._watcher, *(role.host for role in self._roles)])
        others = [other for other in self._world.hosts.values() if other not in (host, self._clients.host)]
        seconds = self._random.choice((1, 8, 15))
        self._timeline.note(f"FAULT {host.name} is cut off for {seconds} s")
        self._note_away(host, seconds)
        for role in self._roles:
            if role.host is host:
                role.cut_off_until = max(role.cut_off_until, self._world.now + seconds)

        async def cut():
            with self._world.cut(host, others):
                await asyncio.sleep(seconds)

        self._outages.append(asyncio.create_task(cut()))

    # The invariants

    async def _sample_holders(self):
        while True:
            await asyncio.sleep(_SAMPLING_INTERVAL)
            self._writes.note_stored(self._world.now)
            for role in self._roles:
                if role.read_values is not None:
                    self._sample(role)

    def _sample(self, role):
        for topic, value in role.history.changes(role.read_values()):
            self._timeline.show(f"    {role.host.name} holds {value} on {topic}")
            is_presumed = _is_will(value) and value not in self._times
            replacement = role.history.add(topic, value, self._world.now, is_presumed=is_presumed)
            was_withdrawn = self._withdrawn_at.get(topic, -inf) >= self._times.get(value, -inf) > -inf
            if replacement is not None and not was_withdrawn:
                detail = f"{role.host.name} returns to {value} on {topic}, after {replacement}"
                self._report("replaced", detail, self._accepted_kind(topic, value, replacement))

    def _check_holders(self, stored):
        for role in self._roles:
            held = {} if role.read_values is None else role.read_values()
            for topic, value in stored.items():
                # A broker need not copy values for which it has no retained message.
                must_hold = topic in held or (role.kind == "keeper" and role.read_values is not None)
                is_deleted = role.kind == "broker" and held.get(topic) == b""
                # Holders with wrong clocks may have seen two values in opposite orders, and neither may revise that.
                is_final = is_deleted or role.history.has_seen_replaced(topic, value)
                if must_hold and is_deleted and self._may_be_misdated(topic, value):
                    self._disputes[topic] = "wrong clock"
                if must_hold and not is_final and held.get(topic) != value:
                    detail = f"{role.host.name} holds {held.get(topic)} on {topic}, but {value} is current"
                    kind = self._accepted_kind(topic, held.get(topic, b""), value)
                    if not kind and self._has_missed_will(role, topic, held.get(topic), value):
                        kind = "missed will"
                    self._disputes[topic] = kind
                    self._report("convergence", detail, kind)

    def _accepted_kind(self, topic, wrong, right):
        """Return why a holder may have preferred one value to another; None if it may not."""
        if self._has_shared_will(topic, wrong, right):
            return "shared last words"
        if (wrong, right) in self._stored_wills:
            return "stored will"
        return "wrong clock" if self._may_be_misdated(topic, wrong, right) else None

    def _has_shared_will(self, topic, *values):
        return self._writes.is_shared(topic) and any(_is_will(value) for value in values if value)

    def _may_be_misdated(self, topic, *values):
        misdated_at = max(self._misdated_at, self._restored_at.get(topic, -inf))
        return any(self._times.get(value, inf) <= misdated_at for value in values if value)

    def _has_missed_will(self, role, topic, held, current):
        is_from_earlier_run = self._times.get(held, inf) < self._times.get(current, inf) < role.started_at
        return (
            role.kind == "broker" and topic.endswith("-device") and _is_will(current) and is_from_earlier_run
        )

    def _check_last_writes(self, current):
        for topic, value in self._writes.lost(current):
            detail = (
                f"`get` has {current.get(topic)} on {topic}, but its only writer has written {value} later"
            )
            self._report("last write", detail, self._accepted_kind(topic, current.get(topic, b""), value))

    async def _check(self):
        self._timeline.note("CHECK")
        visitor = await self._visitor.start_node()
        readers = {
            f"a new subscription (latest={latest})": await _follow(visitor, latest=latest)
            for latest in (False, True)
        }
        await asyncio.sleep(3)
        newest = {message.topic: message for message in await visitor.run(visitor.node.get("house/"))}
        current = {topic: message.data for topic, message in newest.items()}
        clients = {
            role: await self._clients.run(retained_at(role.process)) for role in self._running("broker")
        }
        # A broker learns of a value only once a client asks for its topic.
        self._disputes = {}
        self._check_holders({topic: message.data for topic, message in newest.items() if message.stored})
        self._check_last_writes(current)
        for role, retained in clients.items():
            for message in retained:
                self._check_not_outranked(role, message, current.get(message.topic))
                if not message.retain:
                    self._fail(f"a new client of {role.host.name} gets {message.payload} as a live message")
            readers[f"a client of {role.host.name}"] = {
                message.topic: message.payload for message in retained
            }
        await visitor.exit()
        self._timeline.note(f"current: {current}")
        for reader, values in readers.items():
            values = {topic: value for topic, value in values.items() if value}
            for topic in sorted({*values, *current}):
                if values.get(topic) != current.get(topic):
                    self._differ(topic, reader, values.get(topic), current.get(topic))
        for topic, value in current.items():
            if value not in self._times:
                self._fail(f"{value} is current on {topic}, but its author is alive")
            if value in self._dead_values:
                self._timeline.violation(
                    "last words", f"{value} is current on {topic}, but its author has died"
                )
            for values in self._running_readers:
                self._check_running(topic, values.get(topic), value)

    async def _check_events_and_silence(self):
        reader = await self._visitor.start_node()

        async def read():
            return {message.topic: message.data for message in await reader.node.get("house/")}

        before = await reader.run(read())
        command = await self._visitor.start_node()
        await command.run(wait_for_subscribers(command.node, 2))
        for topic in before:
            await command.run(command.node.publish(topic, b"event"))
        await command.exit()
        await asyncio.sleep(2)
        for topic, value in (await reader.run(read())).items():
            if value == b"event":
                self._timeline.violation("events", f"an event has replaced {before[topic]} on {topic}")

        # Keepers that disagree in an accepted way cannot stand in for each other.
        for keeper in () if self._disputes else self._running("keeper")[:1]:
            self._timeline.note(f"{keeper.host.name} is paused during a read")
            keeper.process.stop()
            with suppress(IncompleteResult):
                if missing := before.keys() - await reader.run(read()):
                    self._timeline.violation("silence", f"`get` has succeeded without {sorted(missing)}")
            keeper.process.resume()
        await reader.exit()

    def _check_not_outranked(self, broker, message, current):
        is_simultaneous = self._times.get(message.payload, -inf) == self._times.get(current, inf)
        if is_simultaneous and message.payload != current:
            self._differ(message.topic, f"a client of {broker.host.name}", message.payload, current)

    def _check_running(self, topic, value, current):
        published = self._times.get(current, inf)
        has_returned = self._forgotten_at.get(topic, -inf) >= published
        ours = self._times.get(value, -inf)
        has_vanished = ours > published or (ours == published and self._holder_away_until > published)
        if value != current and not (has_returned or has_vanished):
            self._differ(topic, "a running subscription", value, current)

    def _differ(self, topic, reader, value, current):
        has_come_due = any(self._postdated.get(one, inf) <= self._world.now for one in (value, current))
        is_doubtful = self._has_shared_will(topic, value, current) and self._may_be_misdated(
            topic, value, current
        )
        kind = "wrong clock" if has_come_due or is_doubtful else self._disputes.get(topic)
        self._report("state", f"{reader} has {value} on {topic}, but `get` has {current}", kind)

    def _fail(self, detail):
        self._timeline.violation("state", detail)

    def _report(self, invariant, detail, accepted_kind):
        if accepted_kind:
            self._timeline.accept(accepted_kind, detail)
        else:
            self._timeline.violation(invariant, detail)


def _is_will(value):
    return value.startswith(b"gone")


async def _follow(process, on_message=lambda _message: None, **options):
    """Return a dict that always has a subscription's last value of each topic."""
    values = {}

    def receive(message):
        values[message.topic] = message.data
        on_message(message)

    async def subscribe():
        process.node.subscribe("house/", **options).on_message(receive)

    await process.run(subscribe())
    return values
