"""A member of the mesh, which may be restarted, and each of its runs."""

import asyncio
import random
from collections import Counter, defaultdict
from math import inf

import covey
from tests.mesh.timings import with_small_mesh

from .requests import Requests
from .security import MESH
from .streams import payload

_READING_TIME = 0.5
_WIFI_SILENCE = 10.0


class ProgramFailure(Exception):
    """Ends a program on purpose, so that its node publishes its last words."""


class Member:
    """A named program on a host.

    Attributes:
        programs: the async functions that each run starts, with the run as their argument.
        options: arguments of its `Node`.
        runs: all runs so far.
        revoked_at: when it lost its membership.
    """

    def __init__(self, scenario, name, host, programs, options, *, is_restricted=False):
        self.scenario = scenario
        self.name = name
        self.host = host
        self.programs = programs
        self.options = options
        self.is_restricted = is_restricted
        self.is_seed = "gossip_bind" in options
        self.revoked_at = inf
        self.runs = []

    @property
    def run(self):
        return self.runs[-1]

    def start(self, **options):
        """Start a new run, whose node also gets these arguments."""
        run = Run(self, self.options | options)
        self.runs.append(run)
        self.scenario.runs[run.name] = run


class Run:
    """One process of a member. The attributes are the truth against which invariants are checked.

    Attributes:
        options: the arguments of its `Node`.
        left_at, killed_at: when it began to leave in order, and when it was killed instead.
        died_at: when its last words became due, because it was killed or failed, or left after setting `always`.
        always_has_last_words: whether it sets `always`.
        has_vanished: whether its machine has failed with it.
        has_lost_output: whether its machine failed with data that it had sent, even after it had left.
        has_missed_revocation: whether it has started with an outdated revocation list.
        waits_at_end: whether it has published its last burst with `wait=True`.
        has_ended_normally: whether its program has left without an exception.
        published: by topic, the time and size of each message; the index is the message's number.
        waited, kept: by topic, the numbers of the messages with `wait=True`, and that of the current kept value.
        unnumbered_topics: the other topics that it has used.
        small_mesh: the size of the mesh above which its subscriptions connect by interest.
        present: the names of the peers that have entered and not exited.
        entries: by name, when each peer last entered.
        exits, exit_counts: by name, when each peer last exited, and how often.
        losses: by name, how often each peer has exited without a goodbye.
        services: the services that it has ever offered.
        shouts: by sender, the numbers of the shouts that have arrived.
        whispers: by sender, the number of the last whisper, and when it arrived.
        whispered_at: by the receiver's name and number, when each whisper was sent.
        streams, all_streams: the checks of the subscriptions that stay open, and of all that it has opened.
        will_readers: the streams that must get the last words of `leave_will`.
        note: the value that it keeps on its `note` topic; None if that is forgotten.
        pending: descriptions of the calls and maps that have not ended.
    """

    def __init__(self, member, options):
        self.options = options
        self.member = member
        self.scenario = member.scenario
        self.host = member.host
        self.name = f"{member.name}{'.' * member.name[-1].isdigit()}{len(member.runs) + 1}"
        self.random = random.Random(f"{self.scenario.seed} {self.name}")
        self.node = None
        self.uuid = None
        self.note = None
        self.started_at = self.scenario.now
        self.left_at = inf
        self.killed_at = inf
        self.has_vanished = False
        self.has_lost_output = False
        self.died_at = inf
        self.is_keeper = False
        self.waits_at_end = False
        self.has_ended_normally = False
        self.has_missed_revocation = self.scenario.security.is_outdated(member.name)
        self.published = defaultdict(list)
        self.waited = defaultdict(set)
        self.kept = {}
        self.unnumbered_topics = set()
        self.small_mesh = self.random.choice(self.scenario.small_meshes)
        self.connected_at_end = set()
        """The nodes to which it could say goodbye over a connection."""
        self.ended_at = inf
        self.present = set()
        self.entries = {}
        self.exits = {}
        self.exit_counts = Counter()
        self.losses = Counter()
        self.services = set()
        self.shouts = defaultdict(list)
        self.always_has_last_words = self.random.random() < 0.3
        self.whispers = {}
        self.whispered_at = {}
        self.streams = []
        self.all_streams = []
        self.will_readers = []
        self.pending = {}
        self.requests = Requests(self)
        self.wants_burst = asyncio.Event()
        self._group = asyncio.TaskGroup()
        self._tasks = []
        self._ending = asyncio.get_running_loop().create_future()
        self.process = self.host.start(self._main(), self.name)

    @property
    def is_alive(self):
        return not self.process.is_dead and self.left_at == inf

    @property
    def announced_silence(self):
        """The seconds for which it asks to be kept, and keeps others, without a sign of life. 0 is the default."""
        return self.options.get("expired", _WIFI_SILENCE if self.host.interface.is_wifi else 0.0)

    @property
    def has_last_words(self):
        return self.died_at < inf

    def add(self, program):
        """Start another program on the running node, and return its task."""
        return self.do(program(self))

    def do(self, coroutine):
        """Run a coroutine as a program, and return its task."""
        task = self.process.call(self._group.create_task, coroutine)
        self._tasks.append(task)
        return task

    async def enter(self, create, *arguments, **options):
        """Create an asynchronous context manager, such as a subscription, and stay in it until the run ends."""
        entered = asyncio.get_running_loop().create_future()

        async def hold():
            async with create(*arguments, **options) as value:
                entered.set_result(value)
                await self.node.forever()

        self.do(hold())
        return await entered

    def soon(self, check, *arguments):
        """Make a check once the programs have read what the node knows now, unless the process has ended by then."""
        self.process.call(self.scenario.world.loop.call_later, _READING_TIME, check, *arguments)

    async def publish(self, topic, size, **options):
        """Publish the next numbered message of a topic, and return the result."""
        log = self.published[topic]
        if options.get("wait"):
            self.waited[topic].add(len(log))
        if options.get("keep"):
            self.kept[topic] = len(log)
        result = await self.node.publish(topic, payload(len(log), size), **options)
        log.append((self.scenario.now, size))
        return result

    async def leave(self, *, fails=False):
        """End the program in order, or with an exception, and wait for that."""
        self.left_at = self.scenario.now
        if self.node is not None and (runtime := self.node._runtime) is not None:
            records = runtime.connections.table.records.values()
            self.connected_at_end = {one.uuid for one in records if one.connection.state.value == "up"}
        if fails or self.always_has_last_words:
            self.died_at = self.left_at
        self.has_ended_normally = not fails
        self._ending.set_result(fails)
        self.scenario.signal("goodbye", self)
        await asyncio.wait([self.process.task], timeout=self.scenario.invariants.LEAVING_TIME)
        self.ended_at = self.scenario.now
        await self.scenario.invariants.check_departure(self)
        self.process.kill()

    def kill(self, *, with_host=False):
        """End the process. With `with_host`, its machine loses power, unless another member shares that."""
        is_alone = sum(member.host is self.host for member in self.scenario.members) == 1
        self.killed_at = self.died_at = self.scenario.now
        self.has_vanished = with_host and is_alone
        if self.has_vanished:
            for connection in self.host.connections.values():
                if connection.queued_size:
                    self.scenario.runs[connection.sock.process.name].has_lost_output = True
            self.host.crash()
        else:
            self.process.kill()

    async def pause(self, seconds):
        """Sleep for about this long. During a long outage, programs do less, which saves CPU time."""
        await asyncio.sleep(self.random.expovariate(1 / seconds) * (3 if self.scenario.is_large else 1))
        if (rest := self.scenario.dozing_until - self.scenario.now) > 0:
            await asyncio.sleep(min(rest, 300))

    async def _main(self):
        member = self.member
        try:
            credentials = self.scenario.security.credentials(member.name)
            node = covey.Node(self.name, mesh=MESH, discover="beacon", **credentials, **self.options)
            self.uuid = node.uuid
            async with with_small_mesh(node, self.small_mesh):
                self.node = node
                await self._run_programs()
        except ProgramFailure:
            pass
        except Exception as error:
            self.scenario.timeline.error(self.name, error)

    async def _run_programs(self):
        async with self._group:
            for program in self.member.programs:
                self.add(program)
            self.scenario.signal("started", self)
            fails = await self._ending
            for task in self._tasks:
                task.cancel()
        if fails:
            raise ProgramFailure
