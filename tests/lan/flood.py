"""Members of a mesh while a third host broadcasts forged and mutated beacons."""

import json
import socket
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from tests.mesh.remote import RemoteNode

from .host import Host
from .network import Lan

__all__ = ["flood"]

_PROGRAM = Path(__file__).parents[1] / "discovery" / "programs" / "flood.py"
_PORT = 5670
_NODES = {"a", "b", "late"}


async def flood(
    lan: Lan, words: Sequence[str], rate: float, seconds: float, *, addresses: int = 1
) -> dict[str, Any]:
    """Flood a LAN of three hosts and return the measurements.

    Args:
        lan: an otherwise unused LAN.
        words: a member's arguments for `node_process.py`.
        rate: datagrams per second.
        seconds: duration of the flood.
        addresses: number of source addresses.
    """
    first, second, third = lan.hosts
    with _sniffer(third) as sniffer:
        members = [await RemoteNode.launch("a", first, *words), await RemoteNode.launch("b", second, *words)]
        try:
            await _met(members)
            recorded = _recorded(sniffer)
            sniffer.close()
            memory = [_memory(member) for member in members]
            sources = _more_addresses(third, addresses)
            attacker = await third.start(_command(recorded, rate, seconds, sources))
            await attacker.readline()
            late = await _join(second, words, members)
            trips = [await _trip(members) for _ in range(20)]
            sent = json.loads(await attacker.readline(timeout=seconds + 60))
            after = await _trip(members)
            await members[2].wait_alive("a", "b")
            return {
                **_counts(sent, first, members[0]),
                "statistics": await members[0].ask("statistics"),
                "joined": late,
                "whisper": sorted(trips)[len(trips) // 2],
                "whisper_after": after,
                "peers": [sorted(peer["name"] for peer in await member.ask("peers")) for member in members],
                "anomalies": [event for member in members for event in _anomalies(member)],
                "memory_before": memory,
                "memory": [_memory(member) for member in members],
            }
        finally:
            for member in members:
                await member.close()


def _sniffer(host: Host) -> socket.socket:
    sniffer = host.socket(socket.AF_INET, socket.SOCK_DGRAM)
    sniffer.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    sniffer.setblocking(False)
    sniffer.bind(("", _PORT))
    return sniffer


def _recorded(sniffer: socket.socket) -> list[str]:
    recorded: list[str] = []
    while len(recorded) < 64:
        try:
            recorded.append(sniffer.recv(2048).hex())
        except BlockingIOError:
            break
    return recorded


def _more_addresses(host: Host, number: int) -> list[str]:
    """Return that many addresses of a host, adding them if necessary."""
    more = [f"10.77.{1 + host // 250}.{host % 250 + 1}" for host in range(number - 1)]
    if more:
        script = "".join(f"addr add {address}/32 dev eth0\n" for address in more)
        host.shell(f"ip -batch - <<'ADDRESSES'\n{script}ADDRESSES")
    return [host.address, *more]


def _command(recorded: Sequence[str], rate: float, seconds: float, sources: Sequence[str]) -> list[str]:
    to = ["10.77.0.255", str(_PORT)]
    return [sys.executable, str(_PROGRAM), *to, str(seconds), str(rate), ",".join(sources), *recorded]


async def _met(members: Sequence[RemoteNode]) -> None:
    for member in members:
        await member.wait_event("Entered")


async def _join(host: Host, words: Sequence[str], members: list[RemoteNode]) -> float:
    """Start another member, and return the seconds until all have discovered it."""
    start = time.monotonic()
    late = await RemoteNode.launch("late", host, *words)
    members.append(late)
    for member in members[:-1]:
        await member.wait_event("Entered", name="late", timeout=60.0)
    return round(time.monotonic() - start, 2)


async def _trip(members: Sequence[RemoteNode]) -> float:
    """Return the round-trip time of a whisper, in seconds."""
    one, other = members[:2]
    start = time.monotonic()
    for sender, receiver in ((one, other), (other, one)):
        await sender.ask("whisper", uuid=receiver.uuid, frames=["there?"])
        await receiver.wait_event("Whisper")
    return round(time.monotonic() - start, 4)


def _anomalies(member: RemoteNode) -> list[str]:
    """Return unexpected events: a lost member, or one that was never started."""
    queue = member.driver.events
    events = [queue.get_nowait() for _ in range(queue.qsize())]
    return [
        f"{member.driver.program.pid}: {event['event']} {event['name']} {event.get('reason', '')} {event['endpoint']}"
        for event in events
        if event["event"] in ("Exited", "Evasive") or event.get("name", "a") not in _NODES
    ]


def _memory(member: RemoteNode) -> float:
    """Return the peak resident memory, in MiB."""
    status = Path(f"/proc/{member.driver.program.pid}/status").read_text()
    line = next(line for line in status.splitlines() if line.startswith("VmHWM"))
    return round(int(line.split()[1]) / 1024, 1)


def _counts(sent: dict[str, float], host: Host, member: RemoteNode) -> dict[str, Any]:
    """Return how many datagrams were sent, and how many the member's kernel dropped."""
    rows = [line.split() for line in host.shell("cat /proc/net/udp").splitlines()[1:]]
    dropped = sum(int(row[-1]) for row in rows if row[1].endswith(f":{_PORT:04X}"))
    ticks = Path(f"/proc/{member.driver.program.pid}/stat").read_text().rpartition(")")[2].split()
    return {
        "sent": sent["sent"],
        "rate": round(sent["sent"] / sent["seconds"]),
        "dropped_by_kernel": dropped,
        "processor_seconds": (int(ticks[11]) + int(ticks[12])) / 100,
        "attacker_seconds": sent["cpu"],
    }
