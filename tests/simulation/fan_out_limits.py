"""Measures the cases in which multicast does worse than TCP, for the table in `docs/performance.md`.

python -m tests.simulation.fan_out_limits
"""

from tests.simulation.fan_out import Scenario, Stream, Subscriber, run

_OTHERS = (Subscriber(),) * 3


def sudden_block(size, cut=None):
    """Return a scenario whose publisher blocks for 2 s right after a message, while a feed is running."""
    streams = Stream(count=39), Stream("t/b", size, interval=2, count=2, start=2, computes=True)
    return Scenario(streams, (Subscriber(cut=cut), *_OTHERS))


def slow_port(port):
    """Return a scenario in which a burst follows a stream that is too light to reveal a slow port."""
    streams = Stream(size=3000, count=80), Stream("t/b", 10_000, count=1, burst=30, start=3.5)
    return Scenario(streams, (Subscriber(port=port), *_OTHERS))


def lossy_viewer(size):
    """Return a scenario whose `latest` subscribers lose 5% of the multicast packets, and none of TCP's."""
    return Scenario(
        (Stream(size=size, interval=0.02, count=1000),), (Subscriber(latest=True, loss=0.05),) * 4
    )


def describe(outcome):
    delay = max(
        outcome.arrival(topic, number) - outcome.published[topic][number]
        for topic, numbers in outcome.numbers.items()
        for number in numbers
    )
    return f"{outcome.received} messages within {delay:.2f} s"


def main():
    scenarios = {
        **{f"block after {size} kB": sudden_block(size * 1000) for size in (50, 500)},
        "block after a loss": sudden_block(1000, cut=(1.99, 2.01)),
        **{f"port of {port} Mbit/s": slow_port(port) for port in (10, 5, 4, 2)},
        "latest with loss": lossy_viewer(1000),
    }
    for name, scenario in scenarios.items():
        tested, control = (describe(run(scenario, multicast=on).outcomes[0]) for on in (True, False))
        print(f"{name}: {tested}; by TCP, {control}", flush=True)


if __name__ == "__main__":
    main()
