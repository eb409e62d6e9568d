"""Names the cells, and plays one."""

import asyncio
import logging
import tempfile
from contextvars import copy_context
from functools import cache, partial
from itertools import product
from pathlib import Path
from typing import NamedTuple

import pytest

import covey
from covey.security.trust.authority import Authority
from covey.system.threads import in_thread
from tests.mesh.key_helpers import CertificateAuthority
from tests.security.roster.helpers import mesh_of, save
from tests.simulation import World
from tests.simulation.world.loop import PROCESS

from . import roles
from .mdns import MdnsModel
from .rows import BUSY_STATES, ROWS, STATES

_MACHINES = ("job", "worker", "idle", "laptop")
"""The machines of a paired mesh. The laptop is off."""
_TWIN_BLOCK = 4.0
_LONGEST_DEATH = 70
"""Seconds within which a subscriber notices that the job has died."""


class Key(NamedTuple):
    row: str
    who: str
    state: str
    meeting: str
    company: str
    trust: str

    def __str__(self):
        return "/".join(self)


class Outcome(NamedTuple):
    """What has become of an operation.

    Attributes:
        seconds: from its start until the job's end.
        lateness: the seconds from the end of the state until the job's end.
        reports: the job's errors and warnings.
    """

    is_right: bool
    seconds: float
    lateness: float
    reports: list


def keys():
    for name, row in ROWS.items():
        for who, state, meeting in product(row.who, row.states, row.meetings):
            for company, trust in product(_companies(row, who, state), row.trusts):
                yield Key(name, who, state, meeting, company, trust)


def _companies(row, who, state):
    if who == "other":
        return ["two"]
    if not row.is_for_all:
        return ["two", "idle"]
    return ["two", "idle", "twin", "busy"] if state in BUSY_STATES else ["two", "idle", "twin"]


@cache
def play(key, seed=0, *, shows_log=False):
    """Return the `Outcome` of a cell."""
    with tempfile.TemporaryDirectory() as folder, pytest.MonkeyPatch.context() as patch:
        cell = Cell(key, World(seed), Path(folder), shows_log=shows_log)
        for variable in ("HOME", "XDG_STATE_HOME", "XDG_CACHE_HOME"):
            patch.setenv(variable, folder)
        patch.setattr("covey.discovery.mdns.MdnsSource", partial(MdnsModel, []))
        patch.setattr("covey.files.worker.SerialThread", lambda _name: _ThreadForEachOperation())
        patch.setattr("covey.files.worker.Worker.stalled", 0.0)
        log = logging.getLogger("covey")
        level = log.level
        patch.setattr(log, "handlers", [cell])
        patch.setattr(log, "propagate", False)
        log.setLevel(cell.level)
        try:
            outcome = cell.world.run(lambda _: cell.play(), time_limit=400)
        finally:
            log.setLevel(level)
    assert not cell.world.errors, cell.world.errors
    return outcome


class _ThreadForEachOperation:
    """Replaces the thread for a transfer's disk operations, because a simulated thread cannot wait in a queue."""

    def run(self, operation):
        return in_thread(operation)

    def close(self):
        pass


class Cell(logging.Handler):
    """One world of the matrix. It collects the warnings of the job.

    Attributes:
        wanted: the names of the members that the operation needs.
        receivers: the names of those that have received its message.
        kills_job: whether the job is killed after the operation, instead of leaving.
    """

    def __init__(self, key, world, folder, *, shows_log):
        super().__init__(logging.DEBUG if shows_log else logging.WARNING)
        self.world = world
        self.folder = folder
        self.was_met = key.meeting == "met"
        self.wanted = {"worker", "twin"} if key.company in ("twin", "busy") else {"worker"}
        self.receivers = set()
        self.reports = []
        self.kills_job = False
        self._key = key
        self._row = ROWS[key.row]
        self._shows_log = shows_log
        self._lan = world.link()
        self._is_acting = False
        self._secret = None
        self._authority = None
        if self._row.is_paired:
            listings = zip(_MACHINES, mesh_of(*_MACHINES), strict=True)
            self._secret_files = {name: save(listing, folder / "paired" / name) for name, listing in listings}

    def emit(self, record):
        process = PROCESS.get()
        name = "" if process is None else process.name
        text = record.getMessage()
        if self._shows_log:
            print(f"{self.world.now:7.2f} {name:8} {record.levelname:7} {text}")
        is_report = record.levelno >= logging.WARNING and not text.startswith("leaving: waiting")
        if is_report and self._is_acting and name == "job":
            self.reports.append(text)

    async def play(self):
        self._context = copy_context()
        await self._start_members()
        job = await self._start("job") if self.was_met else None
        await asyncio.sleep(20 if self.was_met else 12 + self.world.random.random())
        if not self._row.begins_state:
            self.begin_state()
            await asyncio.sleep(0.1 if self.was_met else self._row.start)

        began = self.world.now
        self._is_acting = True
        check = await self._act(job)
        self._is_acting = False
        ended = self.world.now
        is_right = check if isinstance(check, bool) else await check()
        return Outcome(is_right, ended - began, ended - max(self._back_at, began), self.reports)

    async def _start_members(self):
        if self._key.company == "idle":
            await self._start("idle")
        elif self._key.company != "two":
            self._twin = await self._start("twin", self._row.role)
        self.worker = await self._start("worker")
        if self._key.state == "wall":
            await asyncio.sleep(8)
        await self._row.role(self, self.worker)
        self._victim = (
            self.worker if self._key.who == "needed" else await self._start("stranger", roles.stranger)
        )

    async def _start(self, name, role=roles.idle):
        member = await self._host(name).start_node(name, **self.options(name))
        await role(self, member)
        return member

    def _host(self, name):
        if name not in self.world.hosts:
            host = self.world.host(name, self._lan)
            is_victim = name == ("worker" if self._key.who == "needed" else "stranger")
            if is_victim and self._key.state == "wall":
                host.enable_firewall()
        return self.world.hosts[name]

    async def _act(self, job):
        if self._row.is_command:
            return await self._row.operation(self, self._host("job"))
        job = job or await self._start("job")
        try:
            check = await job.run(self._row.operation(self, job.node))
        except (covey.CoveyError, TimeoutError) as error:
            self.reports.append(f"{type(error).__name__}: {error}")
            check = False
        if self.kills_job:
            job.kill()
        else:
            await job.exit()
        return check

    # -- for rows and roles

    def options(self, name):
        """Return the options of a member's node."""
        discovery = {"discover": ("beacon", "mdns")}
        if self._key.trust == "secret" and self._row.is_paired:
            return {"secret": covey.Secret.load(self._secret_files[name]), **discovery}
        if self._key.trust == "secret":
            self._secret = self._secret or covey.Secret.generate()
            return {"secret": self._secret, **discovery}
        self._authority = self._authority or CertificateAuthority(self.folder, "covey")
        if not (self.folder / name).exists():
            self._authority.member(name, seconds=86400)
        return {"trust": Authority(self.folder / name), **discovery}

    @property
    def is_undetectable(self):
        """Whether a new node cannot tell the worker from a machine that is off, because nobody speaks for it."""
        return self._key.state in ("stop", "cable") and self._key.company == "two"

    def begin_state(self):
        victim = self._victim
        seconds = STATES[self._key.state]
        self._back_at = self.world.now + seconds
        if self._key.company == "busy":
            self._twin.block(_TWIN_BLOCK)
        match self._key.state:
            case "block":
                victim.block(seconds)
            case "stop":
                victim.stop()
                self._schedule(seconds, victim.resume)
            case "cable":
                victim.host.unplug()
                self._schedule(seconds, victim.host.plug)

    def kill_worker_after(self, seconds):
        self._schedule(seconds, self.worker.kill)

    def restart_worker_after(self, seconds):
        async def restart():
            await asyncio.sleep(seconds)
            self.worker.kill()
            self.worker = await self._start("worker", self._row.role)

        self._restart = asyncio.create_task(restart(), context=self._context.copy())

    def _schedule(self, seconds, action):
        self.world.loop.schedule(self.world.loop.now + seconds, action)

    async def have_all_received(self):
        deadline = self.world.now + _LONGEST_DEATH if self.kills_job else self._back_at + 6
        while self.receivers != self.wanted:
            await asyncio.sleep(1)
            if self.world.now > deadline:
                break
        return self.receivers == self.wanted

    async def is_stored(self, topic, value):
        await asyncio.sleep(max(0, self._back_at - self.world.now) + 3)
        reader = await self.worker.host.start_node("reader", **self.options("reader"))
        message = await reader.run(reader.node.current(topic, timeout=20))
        return (message and message.value) == value
