"""The networks, loads and faults of the benchmark, and how one program runs through them."""

import json
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from typing import NamedTuple

from tests.lan import Lan

from .programs import Program
from .workers import Load, Received, Sent, Worker, publish, subscribe

Change = Callable[[Lan], None]


class Result(NamedTuple):
    """The figures of one load. Rates, delays and losses are those of the worst subscriber."""

    wire_ratio: float
    publisher_cpu: float
    subscriber_cpu: float
    messages: float
    megabits: float
    median_delay: float
    max_delay: float
    lost: float


LABELS = {
    "wire_ratio": "bytes sent per payload byte",
    "publisher_cpu": "publisher CPU per message, µs",
    "subscriber_cpu": "subscriber CPU per message, µs",
    "messages": "messages per second",
    "megabits": "Mbit/s to each subscriber",
    "median_delay": "median delay, ms",
    "max_delay": "longest delay, ms",
    "lost": "messages lost",
}


def _nothing(_lan: Lan) -> None:
    """Leave the network as it is."""


class Scenario(NamedTuple):
    """A network, and the loads that run on it one after the other."""

    subscribers: int
    loads: tuple[Load, ...]
    figures: tuple[str, ...]
    """The fields of `Result` to show."""
    prepare: Change = _nothing
    """Applied before the programs start."""
    begin: Change = _nothing
    """Applied when all subscribers are connected."""
    event: Change = _nothing
    """Applied `event_at` seconds into each load."""
    event_at: float = 0.0


def _send_single_frames(lan: Lan) -> None:
    """Segment at the publisher, as a real network card does; otherwise a fault would hit 44 frames at once."""
    lan.hosts[0].shell("ip link set eth0 gso_max_segs 1")


def _lose_five_percent(lan: Lan) -> None:
    for host in lan.hosts[1:]:
        host.drop(5, match="ip protocol { tcp, udp }", direction="received")


def _limit_to_100_mbit(lan: Lan) -> None:
    lan.hosts[0].shell("tc qdisc replace dev eth0 root tbf rate 100mbit burst 128k limit 1500k")


def _cut_multicast(lan: Lan) -> None:
    lan.hosts[0].drop(100, match="ip daddr 224.0.0.0/4", direction="sent")


def _restore_multicast(lan: Lan) -> None:
    lan.hosts[0].heal()


def _slow_down_one_port(lan: Lan) -> None:
    port = lan.hosts[1].links["eth0"].port
    lan.switch.run(f"tc qdisc replace dev {port} root tbf rate 10mbit burst 32k limit 512k")


def _snoop(lan: Lan) -> None:
    """Make the bridge forward groups to their members only. Its next query comes after the run."""
    lan.switch.run("ip link set br0 type bridge mcast_query_response_interval 10 mcast_startup_query_count 1")
    lan.switch.run("ip link set br0 type bridge mcast_snooping 1 mcast_querier 1")
    time.sleep(0.5)  # Until the first query has timed out, reports are flooded and suppress each other.


def _forget_groups(lan: Lan) -> None:
    entries = json.loads(lan.switch.run("bridge -j mdb show"))[0]["mdb"]
    lan.switch.run(
        "\n".join(f"bridge mdb del dev br0 port {entry['port']} grp {entry['grp']}" for entry in entries)
    )


_SMALL, _MEDIUM, _LARGE = Load(1024, 100), Load(65_536, 30), Load(1_000_000, 5)
_CAMERA = Load(1_000_000, 10, warm_up=5.0, seconds=5.0)
_COSTS = ("wire_ratio", "publisher_cpu", "subscriber_cpu", "lost")
_LINK = ("megabits", "max_delay", "lost")
_OUTAGE = ("max_delay", "lost")
_FLAT_OUT = (Load(1024, 0, 1.0, 2.0), Load(65_536, 0, 1.0, 2.0))

SCENARIOS = {
    "12": Scenario(12, (_SMALL, _MEDIUM, _LARGE), _COSTS),
    "40": Scenario(40, (_SMALL, _MEDIUM, _LARGE), _COSTS),
    "loss": Scenario(
        12, (_SMALL, _MEDIUM), ("wire_ratio", *_OUTAGE), prepare=_send_single_frames, begin=_lose_five_percent
    ),
    "slow-link": Scenario(12, (_CAMERA,), _LINK, prepare=_limit_to_100_mbit),
    # Multicast is blocked for the first second, in which ten seconds' worth of unicast copies fill the link.
    "full-link": Scenario(
        12,
        (_CAMERA._replace(warm_up=6.0),),
        _LINK,
        prepare=_limit_to_100_mbit,
        begin=_cut_multicast,
        event=_restore_multicast,
        event_at=1.0,
    ),
    "slow-port": Scenario(
        12, (Load(500_000, 4),), ("wire_ratio",), prepare=_snoop, begin=_slow_down_one_port
    ),
    "cut": Scenario(12, (_SMALL,), _OUTAGE, event=_cut_multicast, event_at=2.5),
    "forgotten": Scenario(12, (_SMALL,), _OUTAGE, prepare=_snoop, event=_forget_groups, event_at=2.5),
    "1": Scenario(1, _FLAT_OUT, ("messages",)),
    "3": Scenario(3, _FLAT_OUT, ("messages",)),
    "3-delay": Scenario(3, (_SMALL,), ("median_delay",)),
}


def run(program: Program, scenario: Scenario) -> Iterator[Result]:
    """Yield the result of each load."""
    with Lan(scenario.subscribers + 1) as lan, ExitStack() as workers:
        source, *others = lan.hosts
        source.shell("tc qdisc add dev eth0 root pfifo limit 10000")
        scenario.prepare(lan)
        publisher = Worker(source, publish, program, scenario.loads)
        workers.callback(publisher.kill)
        subscribers = []
        for host in others:
            subscribers.append(Worker(host, subscribe, program, source.address))
            workers.callback(subscribers[-1].kill)
        for subscriber in subscribers:
            subscriber.receive()
        scenario.begin(lan)
        for load in scenario.loads:
            yield _measure(lan, scenario, load, publisher, subscribers)


def _measure(
    lan: Lan, scenario: Scenario, load: Load, publisher: Worker, subscribers: list[Worker]
) -> Result:
    def apply_event() -> None:
        time.sleep(scenario.event_at)
        scenario.event(lan)

    publisher.send("begin")
    publisher.receive()
    with ThreadPoolExecutor() as threads:
        event = threads.submit(apply_event)
        warm_up: Sent = publisher.receive()
        cpu_before = sum(subscriber.cpu_time() for subscriber in subscribers)
        sent: Sent = publisher.receive()
        cpu_time = sum(subscriber.cpu_time() for subscriber in subscribers) - cpu_before
    event.result()
    for subscriber in subscribers:
        subscriber.send((warm_up, sent))
    received: list[Received] = [subscriber.receive() for subscriber in subscribers]
    count, rate = len(sent.numbers), min(result.rate for result in received)
    return Result(
        wire_ratio=sent.wire_bytes / count / load.size,
        publisher_cpu=sent.cpu_time / count * 1e6,
        subscriber_cpu=cpu_time / len(subscribers) / count * 1e6,
        messages=rate,
        megabits=rate * load.size * 8 / 1e6,
        median_delay=max(result.median_delay for result in received) * 1e3,
        max_delay=max(result.max_delay for result in received) * 1e3,
        lost=max(result.lost for result in received),
    )
