"""Counts the bytes of gossip that an idle seed sends and receives, using the real protocol cores without I/O.

    python -m benchmarks.gossip_scale [--nodes 10 100 1000] [--seeds 1]

The count excludes TCP and ZMTP, whose headers and heartbeats add a constant amount per member.
"""

import argparse

from tests.discovery.gossip.network import seed_traffic_at_rest


def main() -> None:
    """Run the benchmark and print the results."""
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.gossip_scale", description=__doc__.split("\n")[0]
    )
    parser.add_argument("--nodes", type=int, nargs="+", default=[10, 100, 1000])
    parser.add_argument("--seeds", type=int, default=1, help="each member connects to all of them")
    arguments = parser.parse_args()
    print("members  bytes/s  per member")
    for nodes in arguments.nodes:
        rate = seed_traffic_at_rest(arguments.seeds, [range(arguments.seeds)] * nodes)
        print(f"{nodes:7} {rate:8.0f} {rate / nodes:11.1f}", flush=True)


if __name__ == "__main__":
    main()
