"""Runs `covey bench tipc` in the tests' user-mode kernel, for machines whose own kernel lacks TIPC.

    python -m benchmarks.tipc [--size 32 1024] [--rounds 5] [--seconds 1] [--json]

The exit status is 1 if covey is slower than libzmq at any size. Both ends share the guest's only processor, so only the
ratios are meaningful. On a machine with TIPC, run `covey bench tipc --size SIZE` directly.
"""

import argparse
import json
import sys
from collections.abc import Sequence
from typing import Any

from tests.tipc.kernel import PROJECT, run_in_kernel

_STARTUP_TIMEOUT = 60.0
"""Seconds allowed for booting and starting the workers."""
_FASTEST = "pyzmq"
"""The faster of libzmq's two Python APIs."""
_IMPLEMENTATIONS = 4


def measure(size: int, rounds: int, seconds: float) -> dict[str, Any]:
    """Return the output of `covey bench --json` for one size.

    Raises:
        KernelError: the guest did not boot, or the benchmark failed in it.
    """
    bench = [sys.executable, "-m", "covey", "bench", "tipc", "--batch", "--json"]
    bench += ["--size", str(size), "--rounds", str(rounds), "--seconds", str(seconds)]
    done = run_in_kernel(
        bench,
        timeout=_STARTUP_TIMEOUT + rounds * _IMPLEMENTATIONS * (seconds + 5),
        environment={"PYTHONPATH": str(PROJECT / "src")},
    )
    result: dict[str, Any] = json.loads(done.check().stdout)
    return result


def main(argv: Sequence[str] | None = None) -> int:
    """Run the benchmark, print the results, and return the exit status."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.tipc", description=__doc__.split("\n")[0])
    parser.add_argument("--size", type=int, nargs="+", default=[32, 1024])
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=1.0)
    parser.add_argument("--json", action="store_true")
    arguments = parser.parse_args(argv)
    status = 0
    for size in arguments.size:
        result = measure(size, arguments.rounds, arguments.seconds)
        medians = {name: row["median"] for name, row in result["results"].items()}
        status |= medians["covey"] < medians[_FASTEST]
        if arguments.json:
            print(json.dumps(result))
        else:
            shown = (
                f"{name} {median:,.0f} msg/s ({medians['covey'] / median:.2f} x)"
                for name, median in medians.items()
            )
            print(f"{size} B: {', '.join(shown)}")
    return status


if __name__ == "__main__":
    sys.exit(main())
