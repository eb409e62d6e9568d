"""The mesh under chaos, its faults, and the check that it recovers.

::

    public network ── seed1, seed2       relays
                   ── office             reachable by all, so the others call it back
                   ── gate1 ── laptop    behind a NAT that refuses connections
                   ── gate2 ── robot     behind a NAT that drops them, with the same private address

`MulticastChaos` puts all hosts on one link instead, where the members publish by multicast.
"""

import asyncio
import random
import signal
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import asynccontextmanager
from itertools import count, permutations
from pathlib import Path
from typing import ClassVar

from covey.mesh.topics.multicast.wire import PORT
from covey.security.secret import Secret
from tests.conftest import LanFactory
from tests.lan import Program
from tests.lan.behind_nat import drop_unsolicited, forget_connections, move_behind_nat, two_sites

SEEDS = ("seed1", "seed2")
MEMBERS = ("office", "laptop", "robot")
GATES = ("gate1", "gate2")
_ROOT = Path(__file__).parents[2]
_RECOVERY_TIMEOUT = 90
"""Seconds after which a mesh counts as stalled. It is far above the usual time, because the machine may be busy."""


class Chaos:
    """Runs the mesh, injects faults that depend only on `seed`, and collects violations.

    Args:
        durations: the choices for how long a fault lasts. Seconds.
        say: gets a line for each fault and each recovery.
    """

    targets: ClassVar = {
        "kill": SEEDS + MEMBERS,
        "stop": SEEDS + MEMBERS,
        "cut": SEEDS + MEMBERS + GATES,
        "move": MEMBERS,
        "readdress": GATES,
        "forget": GATES,
    }
    """The hosts that each kind of fault can hit."""
    behind_nat = ("laptop", "robot")
    environment: ClassVar[dict[str, str]] = {}

    def __init__(
        self, lan: LanFactory, folder: Path, seed: int, durations: Sequence[float], say: Callable[[str], None]
    ) -> None:
        self.violations: list[str] = []
        self.injected: set[str] = set()
        self.recoveries: list[float] = []
        self.logs: list[tuple[str, str]] = []
        self._random = random.Random(seed)
        self._durations = durations
        self._say = say
        self._network = self._build(lan)
        self._secret = str(folder / "secret")
        Secret.generate().save(self._secret)
        self._programs: dict[str, Program] = {}
        self._host_numbers = count()

    def _build(self, lan: LanFactory):
        network = two_sites(lan, server="seed1", others=("seed2", "office"))[0]._lan
        drop_unsolicited(network["gate2"])
        return network

    async def start(self) -> None:
        """Start all programs, and wait until the members hear each other."""
        for name in (*SEEDS, *MEMBERS):
            await self._start(name)
        await self.recover()

    async def finish(self) -> list[str]:
        """End all programs, and return the violations."""
        for name in list(self._programs):
            await self._kill(name)
        return self.violations

    async def _start(self, name: str) -> None:
        if name in SEEDS:
            options = ["--name", name, "--mesh", "chaos", "--secret-file", self._secret]
            argv = ["-m", "covey", "agent", *options, "--gossip-bind", "tcp://*:5670"]
        else:
            argv = [
                "-m",
                "tests.chaos.member",
                name,
                self._secret,
                *(self._network[seed].address for seed in SEEDS),
            ]
        self._programs[name] = await self._network[name].start(
            [sys.executable, *argv], env=self.environment, cwd=_ROOT
        )

    async def _kill(self, name: str) -> None:
        program = self._programs[name]
        if program.status is not None:
            self.violations.append(f"{name} ended by itself with status {program.status}")
        elif name in MEMBERS:
            report = await self._report(name)
            self.violations += report["violations"]
            if report["unexpected_errors"]:
                self.violations.append(f"{name} counts {report['unexpected_errors']} unexpected errors")
        self.logs.append((name, log := program.errors()))
        if "Traceback" in log:
            self.violations.append(f"{name} logged a traceback:\n{log[log.index('Traceback') :][:2000]}")
        del self._programs[name]
        program.kill()
        await program.wait()

    async def _report(self, name: str) -> dict:
        await self._programs[name].write("\n")
        return await self._programs[name].read_json()

    # -- faults

    async def inject(self, kinds: Sequence[str]) -> None:
        """Inject faults at the same time, each at another host, and return when all are over."""
        plan: dict[str, tuple[str, float]] = {}
        for kind in kinds:
            if free := [name for name in self.targets[kind] if name not in plan]:
                plan[self._random.choice(free)] = kind, self._random.choice(self._durations)
                self.injected.add(kind)

        async def suffer(name: str, kind: str, seconds: float) -> None:
            self._say(f"{kind} {name} for {seconds:g} s")
            async with self._fault(kind, name):
                await asyncio.sleep(seconds)

        await asyncio.gather(*(suffer(name, *fault) for name, fault in plan.items()))

    def random_faults(self) -> list[str]:
        """Return the kinds for one call of `inject`."""
        return self._random.choices(list(self.targets), k=self._random.randint(1, 3))

    @asynccontextmanager
    async def _fault(self, kind: str, name: str):
        host = self._network[name]
        if kind == "kill":
            await self._kill(name)
            yield
            await self._start(name)
        elif kind == "stop":
            self._programs[name].send_signal(signal.SIGSTOP)
            yield
            self._programs[name].send_signal(signal.SIGCONT)
        elif kind == "forget":
            forget_connections(host)
            yield
        elif kind in ("lose", "block"):
            host.drop(10 if kind == "lose" else 100, match=f"udp dport {PORT}")
            yield
            host.heal()
        else:  # A host that moves is offline in between.
            host.cut()
            yield
            if kind != "cut":
                number = 20 + next(self._host_numbers) % 200
                if name in self.behind_nat:
                    move_behind_nat(host, number)
                else:
                    host.change_address(f"10.77.0.{number}/24")
            host.heal()

    # -- recovery

    async def recover(self) -> None:
        """Wait until messages that are sent from now on pass between all members, by every means."""
        began = time.monotonic()
        start = {name: await self._report(name) for name in MEMBERS}
        while lacking := self._lacking(start, {name: await self._report(name) for name in MEMBERS}):
            if time.monotonic() > began + _RECOVERY_TIMEOUT:
                self.violations.append(f"after {_RECOVERY_TIMEOUT} s: {', '.join(lacking)}")
                break
            await asyncio.sleep(0.2)
        self.recoveries.append(time.monotonic() - began)
        self._say(f"recovered after {self.recoveries[-1]:.1f} s")

    def _lacking(self, start: dict[str, dict], now: dict[str, dict]) -> list[str]:
        """Return the pairs of members between which nothing has arrived since `start`."""
        return [
            f"{receiver} has no {means} from {sender}"
            for sender, receiver in permutations(MEMBERS, 2)
            for means, latest in now[receiver]["latest"].items()
            if latest.get(start[sender]["uuid"], -1) <= start[receiver if means == "call" else sender]["tick"]
        ]


class MulticastChaos(Chaos):
    """All hosts share a link. The mesh has recovered only when every member publishes by multicast again."""

    targets: ClassVar = dict.fromkeys(("kill", "stop", "cut", "move", "lose", "block"), MEMBERS)
    behind_nat = ()
    environment: ClassVar = {"COVEY_MULTICAST": "yes"}

    def _build(self, lan: LanFactory):
        return lan(hosts=SEEDS + MEMBERS)

    def _lacking(self, start: dict[str, dict], now: dict[str, dict]) -> list[str]:
        by_tcp = [f"{name} uses TCP" for name in MEMBERS if now[name]["multicast"] < len(MEMBERS) - 1]
        return super()._lacking(start, now) + by_tcp
