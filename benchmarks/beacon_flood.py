"""Measures the effect of a flood of forged beacons on the members of a mesh.

    python -m benchmarks.beacon_flood [--rate 100000] [--seconds 60] [--addresses 1] [--open] [--json]

Two members run on hosts of the test LAN. A third host broadcasts forged, mutated and replayed beacons.
Meanwhile the members whisper to each other, and another member joins. The output lists events that should not
happen (exits, or nodes that were never started), memory use, and what became of the datagrams.
"""

import argparse
import asyncio
import json
import tempfile
from collections.abc import Sequence

from covey import Secret
from tests.lan import Lan, isolate
from tests.lan.flood import flood

__all__ = ["main"]


async def _run(arguments: argparse.Namespace) -> dict[str, object]:
    with tempfile.TemporaryDirectory() as directory:
        words = ["mesh=flood"]
        if arguments.open:
            words.append("trust=open")
        else:
            Secret.generate().save(f"{directory}/secret")
            words.append(f"secret={directory}/secret")
        async with Lan(3) as lan:
            return await flood(lan, words, arguments.rate, arguments.seconds, addresses=arguments.addresses)


def main(argv: Sequence[str] | None = None) -> None:
    """Run the benchmark and print the results."""
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.beacon_flood", description=__doc__.split("\n")[0]
    )
    parser.add_argument("--rate", type=float, default=100_000)
    parser.add_argument("--seconds", type=float, default=60)
    parser.add_argument(
        "--addresses", type=int, default=1, help="number of source addresses, used round-robin"
    )
    parser.add_argument("--open", action="store_true", help="an open mesh instead of a secret one")
    parser.add_argument("--json", action="store_true")
    arguments = parser.parse_args(argv)
    isolate()
    found = asyncio.run(_run(arguments))
    if arguments.json:
        print(json.dumps(found))
        return
    for name, value in found.items():
        print(f"{name:18} {value}")


if __name__ == "__main__":
    main()
