"""Runs the chaos test for a given time. The exit status is 1 if a promise was violated."""

import argparse
import asyncio
import sys
import tempfile
import time
from contextlib import AsyncExitStack
from pathlib import Path

from tests.lan import Lan, isolate

from .mesh import Chaos, MulticastChaos


async def run(mesh: type[Chaos], seconds: float, seed: int, logs: Path | None) -> int:
    async with AsyncExitStack() as stack:

        def lan(hosts, subnet="10.77.0.0/24"):
            stack.push_async_callback((network := Lan(hosts, subnet).__enter__()).aclose)
            return network

        def say(text):
            print(f"{time.time():.2f} {text}", flush=True)

        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        chaos = mesh(lan, folder, seed, (0.2, 1, 3, 8, 20), say)
        await chaos.start()
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            await chaos.inject(chaos.random_faults())
            await chaos.recover()
        violations = await chaos.finish()
    if logs is not None:
        save_logs(logs, chaos.logs)
    print(*violations or ["no violation"], sep="\n")
    print(f"{len(chaos.recoveries)} recoveries, the slowest after {max(chaos.recoveries):.1f} s")
    return int(bool(violations))


def save_logs(folder: Path, logs: list[tuple[str, str]]) -> None:
    folder.mkdir(parents=True, exist_ok=True)
    for program in dict(logs):
        (folder / f"{program}.log").write_text("".join(text for name, text in logs if name == program))


if __name__ == "__main__":
    parser = argparse.ArgumentParser(prog="python -m tests.chaos", description=__doc__)
    parser.add_argument("--seconds", type=float, default=180, help="how long to inject faults (default: 180)")
    parser.add_argument("--seed", type=int, default=1, help="decides the faults (default: 1)")
    parser.add_argument("--logs", type=Path, help="a folder for the logs of the programs")
    parser.add_argument(
        "--multicast", action="store_true", help="put all hosts on one link, and publish by multicast"
    )
    options = parser.parse_args()
    isolate()
    sys.exit(
        asyncio.run(
            run(MulticastChaos if options.multicast else Chaos, options.seconds, options.seed, options.logs)
        )
    )
