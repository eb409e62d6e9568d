"""Generated sequences of client operations and faults give the model's results, with one broker and with three.

Clients connect to one of three *places*. With a single broker, all places are that broker, and it suffers no faults.
`MQTT_MODEL_SEEDS=1000 pytest tests/simulation -k mqtt_model` tries more sequences.
"""

import asyncio
import itertools
import os
import random
from collections import Counter

import pytest

from tests.marks import further_seeds_repeat
from tests.simulation import simulated
from tests.simulation.mqtt.model import Message, Model
from tests.simulation.mqtt.site import Device, retained_at, start_broker

SEEDS = range(int(os.environ.get("MQTT_MODEL_SEEDS", "4")))
STEPS = 60
CLIENTS = {"a": 4, "b": 4, "c": 5, "d": 5, "e": 5}
"""The MQTT version of each client."""
TOPICS = ["lamp", "lamp/1", "lamp/2", "door/1", "state/a", "state/c"]
FILTERS = [*TOPICS, "#", "lamp/#", "+/1", "state/+", "job/#"]
JOBS = ["job/1", "job/2"]
GROUPS = [("g", "job/1"), ("g", "job/+"), ("h", "job/+")]
"""A shared subscription's identifier is its position here, plus one."""


class Run:
    """Applies each operation to the brokers and to the model."""

    def __init__(self, world, broker_count, seed):
        self.world, self.lan, self.model = world, world.link(), Model()
        self.is_cluster = broker_count > 1
        self.random = random.Random(seed)
        self.brokers, self.program = [], None
        self.devices, self.places = {}, {}
        """The connected clients, and the place of each session."""
        self.shared = Counter()
        """How often a client got a message for a shared subscription, by group, payload, client and QoS."""
        self.disturbed = set()
        """Clients that are due messages from the time of a fault."""
        self.history = []
        self._numbers = itertools.count()

    async def run(self):
        first = await self._start_broker()
        self.brokers = [first, *[await self._start_broker() if self.is_cluster else first for _ in range(2)]]
        self.program = await self.world.host("program", self.lan).start_node()
        await asyncio.sleep(5)
        operations = {
            self.connect: 5,
            self.disconnect: 2,
            self.subscribe: 4,
            self.join_group: 2,
            self.unsubscribe: 1,
            self.publish: 9,
            self.subscribe_during_pause: 1,
            self.replace_broker: 0.7,
            self.cut: 0.7,
            self.check_retained: 1,
        }
        for _ in range(STEPS):
            (operation,) = self.random.choices(list(operations), list(operations.values()))
            await (operation if self.devices else self.connect)()
            await self.check()
        for client in [client for client in self.model.sessions if client not in self.devices]:
            await self.connect(client, is_clean=False)
            await self.check()
        await self.check_retained()
        self.check_jobs(is_final=True)

    async def _start_broker(self):
        return await start_broker(self.world, self.lan, f"broker{next(self._numbers)}")

    def _note(self, *words):
        self.history.append(f"{self.world.now:7.2f} {' '.join(map(str, words))}")

    def _any_client(self):
        return self.random.choice(sorted(self.devices))

    def _new_payload(self):
        return b"%d" % next(self._numbers)

    # -- what clients do

    async def connect(self, client=None, is_clean=None):
        choose = self.random.choice
        client, place = client or choose(list(CLIENTS)), self.random.randrange(3)
        version, is_clean = CLIENTS[client], choose([True, False, False]) if is_clean is None else is_clean
        is_persistent = choose([True, True, False]) if version == 5 else not is_clean
        will = choose(
            [None, Message(f"state/{client}", self._new_payload(), choose([0, 1, 2]), choose([True, False]))]
        )
        self._note(client, "connects to", place, "clean" * is_clean, "persistent" * is_persistent, will)
        has_moved = self.brokers[self.places.get(client, place)] is not self.brokers[place]
        former, self.places[client] = self.devices.get(client), place
        self.devices[client] = device = await Device.connect(
            self.brokers[place],
            client,
            version=version,
            clean=is_clean,
            expiry=3600 * is_persistent,
            will=will,
        )
        assert device.is_present == self.model.connect(
            client, version, is_clean=is_clean, is_persistent=is_persistent, will=will, has_moved=has_moved
        )
        await asyncio.sleep(0.1)
        assert former is None or not former.is_open

    async def disconnect(self):
        client, sends_will = self._any_client(), self.random.random() < 0.5
        self._note(client, "is lost" if sends_will else "leaves")
        device = self.devices.pop(client)
        await (device.abort() if sends_will else device.leave())
        # During a cut, some messages are still on their way, and only those with QoS 1 or 2 will be queued.
        session, received = self.model.sessions[client], _contents(one for one, _ in device.received)
        session.due = [message for message in session.due if message.qos and message[:2] not in received]
        self.model.disconnect(client, sends_will=sends_will)

    async def subscribe(self, name=None):
        client, qos, name = self._any_client(), self.random.randrange(3), name or self.random.choice(FILTERS)
        self._note(client, "subscribes to", name, qos)
        assert await self.devices[client].subscribe(name, qos) == qos
        self.model.subscribe(client, name, qos)

    async def join_group(self):
        client, qos, key = self._any_client(), self.random.randrange(3), self.random.choice(GROUPS)
        if CLIENTS[client] == 5:
            self._note(client, "joins", key, qos)
            await self.devices[client].subscribe("$share/{}/{}".format(*key), qos, GROUPS.index(key) + 1)
            self.model.subscribe(client, key[1], qos, key[0])

    async def unsubscribe(self):
        client = self._any_client()
        session = self.model.sessions[client]
        if keys := [*session.groups, *(("", name) for name in session.filters)]:
            group, name = self.random.choice(keys)
            self._note(client, "unsubscribes from", group, name)
            await self.devices[client].unsubscribe(f"$share/{group}/{name}" if group else name)
            self.model.unsubscribe(client, name, group)

    async def publish(self, topics=(*TOPICS, *JOBS, *JOBS), client=None):
        """Let a client or the program publish a few messages without a pause."""
        client = client or self.random.choice([None, *[self._any_client()] * 3])
        for _ in range(self.random.randint(1, 3)):
            topic, payload = self.random.choice(topics), self._new_payload()
            retain = topic in TOPICS and self.random.random() < 0.5
            if client is None:
                message = Message(topic, payload, 1, retain)
                await self.program.run(self.program.node.publish(topic, payload, keep=retain))
            else:
                clears = retain and self.random.random() < 0.25
                message = Message(topic, b"" if clears else payload, self.random.randrange(3), retain)
                await self.devices[client].publish(*message)
            self._note(client or "the program", "publishes", message)
            self.model.publish(message, by_program=client is None)

    # -- faults

    def _isolate(self, place):
        """Return a rule that cuts a broker off from the mesh or from one other broker, but not from its clients."""
        host = self.brokers[place].host
        others = [process.host for process in (*self.brokers, self.program) if process.host is not host]
        if self.random.random() < 0.3:
            self._note("only one link is affected")
            others = others[:1]
        return self.world.cut([host] * self.is_cluster, others)

    async def subscribe_during_pause(self):
        topic = f"answer/{next(self._numbers)}"
        with self._isolate(self.random.randrange(3)):
            self._note("a link pauses")
            await self.subscribe(topic)
            await self.publish([topic])
            await asyncio.sleep(0.1)
        await asyncio.sleep(2)

    async def replace_broker(self):
        """The sessions at a place are lost, and the wills of its clients are sent."""
        place, how = (
            self.random.randrange(3),
            self.random.choice(["exits", "is killed", "hangs", "loses power"]),
        )
        self._note("broker", place, how)
        broker, clients = (
            self.brokers[place],
            [client for client in self.places if self.places[client] == place],
        )
        lost = [self.devices.pop(client) for client in clients if client in self.devices]
        sessions = [self.model.sessions[client] for client in clients if client in self.model.sessions]
        for job in self.model.jobs:
            job.may_be_lost |= job.is_queued and not job.candidates.keys().isdisjoint(clients)
        for client in clients:
            self.model.end(client)
        for will in [session.will for session in sessions if session.will]:
            self.model.publish(will)
        if self.is_cluster:
            await self._fail(broker, how)
            self.brokers[place] = await self._start_broker()
            await asyncio.sleep(1)
            broker.kill()
        for device in lost:
            await device.abort()
        for client in () if self.is_cluster else clients:
            await (await Device.connect(broker, client)).leave()
        await asyncio.sleep(12)
        self.disturbed = set(CLIENTS) if self.is_cluster else set()
        await self.check()
        await self.check_retained()

    async def _fail(self, broker, how):
        if how == "exits":
            await broker.exit()
        elif how == "is killed":
            broker.kill()
        elif how == "hangs":
            broker.stop()
        else:
            broker.host.unplug()
            broker.host.crash()

    async def cut(self):
        """Clients publish on both sides of a partition, which may last until each side declares the other dead."""
        place, seconds = self.random.randrange(3), self.random.choice([0.1, 4])
        with self._isolate(place):
            self._note("broker", place, "is cut off")
            for _ in range(3):
                await asyncio.sleep(seconds)
                await self.publish(TOPICS, self._any_client())
                if self.random.random() < 0.2 and len(self.devices) > 1:
                    await self.disconnect()
        self._note("the cut heals")
        await asyncio.sleep(30)
        self.disturbed = set(CLIENTS) if self.is_cluster else set()
        await self.check()
        await self.check_retained()

    # -- comparisons

    async def check(self):
        """Compare what the connected clients have received since the last check."""
        await asyncio.sleep(0.3)
        for client, device in self.devices.items():
            assert device.is_open, client
            session = self.model.sessions[client]
            received, device.received, due, session.due = device.received, [], session.due, []
            self.shared.update((GROUPS[n - 1], one.payload, client, one.qos) for one, n in received if n)
            received = [message for message, identifier in received if not identifier]
            if client not in self.disturbed:
                assert _by_topic(received) == _by_topic(due), (client, received, due)
            else:
                self._check_after_fault(client, received, due)
        self.disturbed -= self.devices.keys()
        self.check_jobs()

    def _check_after_fault(self, client, received, due):
        """Nothing is lost, only states and wills come unasked, and clients are left with the retained values."""
        assert not Counter(_contents(due)) - Counter(_contents(received)), (client, received, due)
        states = _contents(self.model.states)
        for topic, payload in Counter(_contents(received)) - Counter(_contents(due)):
            assert not payload or (topic, payload) in states, (client, received, due)
        for topic, messages in _by_topic(received).items():
            if CLIENTS[client] == 5 and (values := [one.payload for one in messages if one.retain]):
                expected = [one.payload for one in self.model.current(topic)]
                expected += [b""] * (topic not in self.model.retained)
                assert values[-1] in expected, (client, received)

    def check_jobs(self, *, is_final=False):
        unexplained = self.shared.copy()
        for job in self.model.jobs:
            keys = [(job.group, job.payload, *candidate) for candidate in job.candidates.items()]
            count = sum(unexplained.pop(key, 0) for key in keys)
            assert count == 1 or (not count and (job.may_be_lost or (job.is_queued and not is_final))), job
        assert not unexplained

    async def check_retained(self):
        """Every broker gives a new subscriber the same messages, and exactly one broker keeps each in the mesh."""
        self._note("retained messages are compared")
        for place, broker in enumerate(self.brokers):
            found = await retained_at(broker)
            assert found == sorted(self.model.current()), (place, set(found) ^ set(self.model.current()))
        kept = await self.program.run(self.program.node.get())
        expected = _contents([*self.model.retained.values(), *self.model.kept.values()])
        found = sorted((message.topic, message.data) for message in kept)
        assert found == sorted(expected), (found, expected)


def _by_topic(messages):
    return {
        topic: [one for one in messages if one.topic == topic] for topic in {one.topic for one in messages}
    }


def _contents(messages):
    return [message[:2] for message in messages]


@pytest.mark.integration
@pytest.mark.parametrize("broker_count", [1, 3])
@pytest.mark.parametrize("seed", further_seeds_repeat(SEEDS))
@simulated
async def test_brokers_behave_like_the_model_of_a_single_one(world, broker_count, seed):
    run = Run(world, broker_count, seed)
    try:
        await world.host("clients", run.lan).process().run(run.run())
    except AssertionError as error:
        error.add_note("\n".join(run.history))
        raise
