"""Checks that a multicast stream over a lossy network delivers everything in constant memory.

    python -m benchmarks.multicast_soak [MINUTES] [--loss PERCENT] [--rate MB/s] [--size BYTES] [--every SECONDS]

A PUB on one host sends to a SUB on another over epgm, with random loss of packets in both directions. Every `--every`
seconds, a line reports both processes' resident memory and the messages so far; the last line is a summary. The exit
status is 1 if a message was lost or out of order, if the stream stopped or ended early, or if a process grew by more
than 20 MB after the first quarter. The hosts are network namespaces (root or user namespaces), so the machine's own
network is never used.
"""

import argparse
import json
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

from covey.tools.bench.multicast.segment import Segment
from covey.tools.bench.multicast.stream import GROUP, PORT

_MAX_GROWTH = 20.0
"""Maximum growth in MB after the first quarter; a process keeps up to 16 MiB after a burst for reuse."""
_WARM_UP_MINUTES = 0.25
"""Minutes before growth starts to count, by which time the sender's ten-second window is full."""

_SENDER = """
import asyncio, sys, covey
from covey.tools.bench.multicast.stream import Pacer, PeerSpec, stamped

async def main():
    spec = PeerSpec.from_json(sys.argv[2])
    async with covey.Pub(linger=0, rate=-1, xpub_nodrop=True) as pub:
        await pub.bind(sys.argv[1])
        print("{}", flush=True)
        pacer = Pacer(spec)
        while True:
            due = pacer.due()
            await pub.send_many([stamped(pacer.sent + number, spec.size) for number in range(due)])
            pacer.sent += due
            await asyncio.sleep(0.005)

asyncio.run(main())
"""

_RECEIVER = """
import asyncio, dataclasses, json, sys, time, covey
from covey.tools.bench.multicast.stream import Observer, PeerSpec

async def main():
    spec = PeerSpec.from_json(sys.argv[2])
    every, total, due = float(sys.argv[3]), 0, time.monotonic()
    observer = Observer(dataclasses.replace(spec, rate=0.0))
    async with covey.Sub(linger=0) as sub:
        sub.subscribe(b"")
        await sub.connect(sys.argv[1])
        print("{}", flush=True)
        while True:
            async with asyncio.timeout(20):
                messages = await sub.recv_many()
            observer.record(messages)
            total += len(messages)
            if time.monotonic() >= due:
                due += every
                source = sub.statistics().connections[0].multicast.sources[0]
                print(json.dumps({
                    "messages": total,
                    "missing": observer.missing,
                    "misplaced": observer.misplaced,
                    "lost": source.lost,
                    "repairs": source.repairs,
                    "naks": source.naks,
                    "round_trip": source.round_trip,
                }), flush=True)

asyncio.run(main())
"""

_LINE = (
    "{minutes:7.1f} min  PUB {sender:6.1f} MB  SUB {receiver:6.1f} MB  {messages:11,} messages  "
    "{repairs:9,} repairs  {missing} missing  {misplaced} misplaced"
)


def main() -> int:
    """Run the soak and return the exit status."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("minutes", type=float, nargs="?", default=30.0)
    parser.add_argument("--loss", type=float, default=5.0)
    parser.add_argument("--rate", type=float, default=2.0)
    parser.add_argument("--size", type=int, default=1024)
    parser.add_argument("--every", type=float, default=10.0)
    options = parser.parse_args()
    with Segment(2) as segment:
        segment.set_loss(options.loss)
        return soak(segment, options)


def soak(segment: Segment, options: argparse.Namespace) -> int:
    """Run both programs for the requested time, and report the results."""
    spec = json.dumps(
        {
            "implementation": "covey",
            "address": "",
            "size": options.size,
            "seconds": 0.0,
            "rate": options.rate * 1e6,
        }
    )
    receiver = _start(segment, 2, _RECEIVER, spec, str(options.every))
    sender = _start(segment, 1, _SENDER, spec)
    started = time.monotonic()
    samples: list[dict[str, Any]] = []
    try:
        assert receiver.stdout is not None
        for line in receiver.stdout:
            minutes = (time.monotonic() - started) / 60
            sample = {
                **json.loads(line),
                "minutes": minutes,
                "sender": _memory(sender),
                "receiver": _memory(receiver),
            }
            samples.append(sample)
            print(_LINE.format(**sample), flush=True)
            if minutes >= options.minutes:
                break
    finally:
        for process in (sender, receiver):
            process.kill()
            process.wait()
    return _summarize(samples, options.minutes)


def _start(segment: Segment, host: int, program: str, *arguments: str) -> subprocess.Popen[str]:
    endpoint = f"epgm://{segment.address(host)};{GROUP}:{PORT}"
    command = segment.command(host, [sys.executable, "-c", program, endpoint, *arguments])
    process = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
    assert process.stdout is not None
    process.stdout.readline()
    return process


def _memory(process: subprocess.Popen[str]) -> float:
    """Return a process's resident memory in MB, excluding file-backed pages, which the kernel evicts at will."""
    resident, shared = map(int, Path(f"/proc/{process.pid}/statm").read_text().split()[1:3])
    return (resident - shared) * 4096 / 1e6


def _summarize(samples: list[dict[str, Any]], minutes: float) -> int:
    if not samples:
        print("nothing was received")
        return 1
    filled = max(samples[-1]["minutes"] / 4, _WARM_UP_MINUTES)
    settled = [sample for sample in samples if sample["minutes"] >= filled] or samples[-1:]
    growth = {role: settled[-1][role] - settled[0][role] for role in ("sender", "receiver")}
    last = samples[-1]
    print(
        f"{last['messages']:,} messages, {last['repairs']:,} packets repaired, {last['missing']} messages missing, "
        f"{last['lost']} packets lost; memory since the first quarter: PUB {growth['sender']:+.1f} MB, "
        f"SUB {growth['receiver']:+.1f} MB"
    )
    if last["minutes"] < minutes:
        print(f"the stream ended after {last['minutes']:.1f} of {minutes:g} minutes")
        return 1
    lost = last["missing"] or last["misplaced"] or last["lost"]
    return 1 if lost or max(growth.values()) > _MAX_GROWTH else 0


if __name__ == "__main__":
    sys.exit(main())
