"""Two members of a protected mesh exchange messages while an attacker captures and injects traffic."""

import json
import statistics
import sys
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

from .host import Host
from .network import Lan
from .program import Program

__all__ = ["RATES", "attack"]

RATES = {"datagrams": 500.0, "connections": 100.0, "syns": 250.0}
"""The attacker's attempts per second. They cost it about an eighth of a core."""

_Round = tuple[float, float]
"""Wall time and CPU time, in seconds."""

_PROGRAMS = Path(__file__).with_name("programs")
_PORT = 5670
_STREAM = 4096
"""Bytes of a recorded connection that are replayed, including its handshake."""
_TRIED = 20
"""Attempts of each kind before a round under attack sends its first message."""


async def attack(
    lan: Lan,
    trust: Path,
    count: int,
    *,
    rounds: int = 1,
    seconds: float = 0.0,
    rates: Mapping[str, float] = RATES,
    addresses: int = 1,
) -> dict[str, Any]:
    """Run alternating rounds of messages with and without an attack, and return the measurements.

    Args:
        lan: an otherwise unused LAN of three hosts.
        trust: a file with the members' secret, or a folder that holds the membership of each: a, b and late.
        count: messages per round.
        rounds: minimum number of rounds of each kind.
        seconds: minimum total duration of the rounds under attack.
        rates: the attacker's rates, in the format of its program.
        addresses: number of the attacker's addresses, at most 50.
    """
    scene = await _Scene.prepare(lan, trust, count)
    scene.give_addresses(addresses)
    quiet = list[_Round]()
    attacked = list[_Round]()
    while len(attacked) < rounds or sum(took for took, _ in attacked) < seconds:
        quiet.append(await scene.round(count))
        attacked.append(await scene.round_under_attack(count, rates))
    return {**_compared(count, quiet, attacked), **await scene.outcome(attacked)}


class _Scene:
    """Running members, and the traffic that the attacker recorded."""

    def __init__(self, lan: Lan, trust: Path) -> None:
        self._lan = lan
        self._trust = trust
        self._members: list[Program] = []
        self._ports: list[tuple[str, int]] = []
        self._clear = set[str]()
        self._recorded: dict[str, list[bytes]] = {}
        self._tried = Counter[str]()
        self._cpu = 0.0
        self._addresses = [lan.hosts[2].address]

    def give_addresses(self, count: int) -> None:
        """Give the attacker several addresses on the link."""
        others = [f"10.77.0.{last}" for last in range(49, 48 + count)]
        self._lan.hosts[2].shell("".join(f"ip addr add {other}/24 dev eth0\n" for other in others) or "true")
        self._addresses += others

    @classmethod
    async def prepare(cls, lan: Lan, trust: Path, count: int) -> _Scene:
        """Record two members as they discover each other and exchange messages."""
        scene = cls(lan, trust)
        with lan.capture() as capture:
            for host, name in zip(lan.hosts, "ab", strict=False):
                await scene._enter(host, name)
            for member, other in zip(scene._members, "ba", strict=True):
                await member.read_json(met=other)
            await _speak(scene._members[0], "b", count // 10 or 1)
            frames = capture.frames()
        scene._look_at(frames)
        scene._recorded = {"datagrams": _datagrams(frames), "streams": _streams(frames, scene._ports)}
        return scene

    def _look_at(self, frames: Sequence[bytes]) -> None:
        """Check a capture for plaintext."""
        for text in ("members only", "attacked"):
            if any(text.encode() in frame for frame in frames):
                self._clear.add(text)

    async def _enter(self, host: Host, name: str) -> None:
        path = self._trust / name if self._trust.is_dir() else self._trust
        member = await host.start([sys.executable, str(_PROGRAMS / "exchange.py"), name, str(path)])
        said: dict[str, int] = json.loads(await member.read_until("ready"))
        self._ports += [(host.address, said["ready"]), (host.address, said["topics"])]
        self._members.append(member)

    async def round(self, count: int) -> _Round:
        """Send one round of messages from the first member to the second."""
        a, b = self._members[:2]
        before = [(await _report(member))["cpu"] for member in (a, b)]
        seconds = await _speak(a, "b", count)
        after = [(await _report(member))["cpu"] for member in (a, b)]
        return seconds, max(late - early for early, late in zip(before, after, strict=True))

    async def round_under_attack(self, count: int, rates: Mapping[str, float]) -> _Round:
        """Send one round under attack. During the first such round, another member joins."""
        outsider = await self._lan.hosts[2].start([sys.executable, str(_PROGRAMS / "outsider.py")])
        recorded = {kind: [frame.hex() for frame in taken] for kind, taken in self._recorded.items()}
        settings = {"broadcast": "10.77.0.255", "ports": self._ports, "rates": dict(rates), **recorded}
        settings["addresses"] = self._addresses
        await outsider.write_json(settings)
        await outsider.read_json(ready=True)
        begun = False
        while not begun:
            so_far = (await _ask(outsider))["tried"]
            begun = all(so_far.get(kind.removesuffix("s"), 0) >= _TRIED for kind in rates)
        with self._lan.capture() as capture:
            if len(self._members) == 2:
                await self._enter(self._lan.hosts[1], "late")
                for member in self._members[:2]:
                    await member.read_json(met="late", timeout=60.0)
            await _speak(self._members[0], "b", count // 10 or 1)
            self._look_at(capture.frames())
        found = await self.round(count)
        seen = await _ask(outsider)
        self._tried.update(seen["tried"])
        self._cpu += seen["cpu"]
        await outsider.close()
        return found

    async def outcome(self, attacked: Sequence[_Round]) -> dict[str, Any]:
        """Return the attacker's attempts, and their effect on the members."""
        after = [await _report(member) for member in self._members]
        return {
            "rounds": len(attacked),
            "seconds": round(sum(took for took, _ in attacked), 1),
            "tried": dict(self._tried),
            "attacker_cpu": round(self._cpu / sum(outcome[0] for outcome in attacked), 2),
            "recorded": {kind: len(taken) for kind, taken in self._recorded.items()},
            "clear": sorted(self._clear),
            **{
                name: [report[name] for report in after]
                for name in ("anomalies", "refused", "malformed", "memory")
            },
        }


async def _speak(member: Program, name: str, count: int) -> float:
    await member.write(f"{name} {count}\n")
    seconds: float = (await member.read_json(sent=count, timeout=120.0))["seconds"]
    return seconds


def _compared(count: int, quiet: list[_Round], attacked: list[_Round]) -> dict[str, float]:
    """Return messages per second, and the extra CPU time that the attack cost the busier member."""
    calm, stormy = (
        [statistics.median(column) for column in zip(*rounds, strict=True)] for rounds in (quiet, attacked)
    )
    return {
        "quiet": round(count / calm[0]),
        "attacked": round(count / stormy[0]),
        "share": round(calm[0] / stormy[0], 2),
        "member_cpu": round((stormy[1] - calm[1]) / stormy[0], 3),
    }


async def _ask(outsider: Program) -> dict[str, Any]:
    await outsider.write("\n")
    return await outsider.read_json()


async def _report(member: Program) -> dict[str, Any]:
    await member.write("report\n")
    while "anomalies" not in (said := await member.read_json()):
        pass
    return said


def _datagrams(frames: Iterable[bytes]) -> list[bytes]:
    """Return up to 64 payloads that were sent to the beacon port."""
    port = _PORT.to_bytes(2, "big")
    return [frame[42:] for frame in frames if _carries(frame, 17) and frame[36:38] == port][:64]


def _streams(frames: Iterable[bytes], ports: Sequence[tuple[str, int]]) -> list[bytes]:
    """Return the first bytes that clients sent on connections to these ports."""
    streams: defaultdict[bytes, bytearray] = defaultdict(bytearray)
    ports = {port for _, port in ports}
    for frame in frames:
        if not _carries(frame, 6) or int.from_bytes(frame[36:38], "big") not in ports:
            continue
        begin = 34 + (frame[46] >> 4) * 4
        size = 14 + int.from_bytes(frame[16:18], "big")
        streams[frame[26:38]] += frame[begin:size]
    return [bytes(stream[:_STREAM]) for stream in streams.values() if stream]


def _carries(frame: bytes, protocol: int) -> bool:
    return frame[12:14] == b"\x08\x00" and frame[23] == protocol
