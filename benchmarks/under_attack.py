"""Measures the effect of an attacker on the LAN on the members of a secret mesh.

    python -m benchmarks.under_attack [--messages 20000] [--rounds 3] [--seconds 600] [--strength 1.0] [--json]

Two members on hosts of the test LAN whisper to each other, in alternating rounds with and without an attack.
The attacker, on a third host, records their traffic from the start. It sends forged beacons and
announcements; replayed ones, both intact and altered; handshakes with forged, replayed, oversized and
truncated messages; and SYNs from unused addresses.

The output shows both throughputs, the number of attempts, memory use, and the attack's cost to the busier
member (`member_cpu`, a fraction of one core, which is independent of other load). The exit status is 1
if a member accepted anything from the attacker, or if throughput fell below 0.7 of normal; the latter check
needs an otherwise idle machine.

The attacker competes with the members for CPU time on the same machine, so its rates are limited.
`--strength` multiplies them, and the attacker's CPU load is printed.
"""

import argparse
import asyncio
import json
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from covey import Secret
from tests.lan import Lan, isolate
from tests.lan.attack import RATES, attack

__all__ = ["main"]

_GOAL = 0.7


async def _run(arguments: argparse.Namespace) -> dict[str, Any]:
    with tempfile.TemporaryDirectory() as directory:
        secret = Path(directory) / "secret"
        Secret.generate().save(secret)
        rates = {kind: rate * arguments.strength for kind, rate in RATES.items()}
        async with Lan(3) as lan:
            options = {"rounds": arguments.rounds, "seconds": arguments.seconds, "rates": rates}
            return await attack(lan, secret, arguments.messages, **options)


def main(argv: Sequence[str] | None = None) -> int:
    """Run the benchmark, print the results, and return the exit status."""
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.under_attack", description=__doc__.split("\n")[0]
    )
    parser.add_argument("--messages", type=int, default=20_000, help="messages per round")
    parser.add_argument("--rounds", type=int, default=3, help="rounds with and without the attack")
    parser.add_argument("--seconds", type=float, default=0.0, help="minimum time under attack")
    parser.add_argument("--strength", type=float, default=1.0, help="factor for the attacker's rates")
    parser.add_argument("--json", action="store_true")
    arguments = parser.parse_args(argv)
    isolate()
    found = asyncio.run(_run(arguments))
    if arguments.json:
        print(json.dumps(found))
    else:
        for name, value in found.items():
            print(f"{name:20} {value}")
    return int(any(found["anomalies"]) or bool(found["clear"]) or found["share"] < _GOAL)


if __name__ == "__main__":
    sys.exit(main())
