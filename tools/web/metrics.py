"""A node's counters for Prometheus."""

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping
from typing import Protocol

from prometheus_client import CollectorRegistry
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from covey.mesh.catalog.instance import Instance
from covey.mesh.node import Node
from covey.mesh.peer import Liveness
from covey.tools.nodes import address_of, stated_machine
from covey.version import __version__

from .crash_loops import CrashLoops, Failures
from .lost_nodes import Loss

COUNTERS = {
    "published": "Messages published to topics.",
    "published_to": "Copies of published messages queued for subscribers.",
    "publish_dropped": "Copies dropped because a subscriber was too slow, cut off or gone.",
    "received": "Topic messages received.",
    "received_dropped": "Received topic messages dropped because the program did not read them.",
    "events_missed": "Events dropped because the program did not read them.",
    "shouts_dropped": "Copies of shouts dropped because a peer was too slow.",
    "malformed": "Invalid messages and announcements.",
    "refused": "Connections refused or failed in their handshake.",
    "undelivered": "Whispers and shouts to peers that left before they were connected.",
    "relayed": "Bytes relayed between peers that cannot connect to each other.",
    "unexpected_errors": "Internal errors triggered by received data; they are logged.",
    "calls": "Calls to other nodes' services.",
    "calls_failed": "Calls without an answer.",
    "answers_late": "Answers that came too late.",
    "served": "Calls answered by this node's services.",
    "served_failed": "Calls whose handler failed.",
    "served_refused": "Calls that were refused.",
}
"""The counters of `NodeStatistics`, exported as `covey_NAME_total`, and their meaning."""
DNS_COUNTERS = {
    "dns_queries": "DNS queries that were answered.",
    "dns_malformed": "Malformed DNS messages, which were dropped.",
    "dns_refused": "DNS queries and connections that were dropped because there were too many.",
}
"""The additional counters of an agent that serves DNS, and their meaning."""


class Status(Protocol):
    """What the agent knows beyond its node's own counters."""

    dns_counters: Mapping[str, int]
    failures: int
    crash_loops: CrashLoops

    def lost(self) -> list[Loss]:
        """Return the peers that were lost recently."""

    def instances(self) -> list[Instance]:
        """Return the offered ports."""


class _NodeCollector(Collector):
    """Reads the counters on each Prometheus scrape."""

    def __init__(self, node: Node, status: Status) -> None:
        self._node = node
        self._status = status

    def collect(self) -> Iterator[Metric]:
        """Yield all metrics of the node."""
        node = self._node
        counters = self._node.statistics()
        info = GaugeMetricFamily(
            "covey_node_info", "The name, mesh and uuid of this node.", labels=("name", "mesh", "uuid")
        )
        info.add_metric((node.name, node.mesh, str(node.uuid)), 1)
        yield info
        build = GaugeMetricFamily("covey_build_info", "This node's version of covey.", labels=("version",))
        build.add_metric((__version__,), 1)
        yield build
        if counters.certificate_ends:
            meaning = "When this node's certificate expires, in Unix time."
            yield GaugeMetricFamily(
                "covey_certificate_ends_timestamp_seconds", meaning, value=counters.certificate_ends
            )
        states = Counter(peer.liveness for peer in node.peers())
        peers = GaugeMetricFamily("covey_peers", "Peers by state.", labels=("state",))
        for state in (Liveness.ALIVE, Liveness.EVASIVE):
            peers.add_metric((state.value,), states[state])
        yield peers
        meaning = "Peers whose programs have died of an exception."
        yield CounterMetricFamily("covey_peer_failures", meaning, value=self._status.failures)
        yield _lost_peers(self._status.lost())
        yield _crash_loops(self._status.crash_loops.current())
        yield from _ports(self._status.instances())
        meaning = "Subscribers that receive this node's topics by multicast."
        yield GaugeMetricFamily("covey_multicast_subscribers", meaning, value=counters.multicast_subscribers)
        for name, meaning in COUNTERS.items():
            yield CounterMetricFamily(f"covey_{name}", meaning, value=getattr(counters, name))
        for name, value in self._status.dns_counters.items():
            yield CounterMetricFamily(f"covey_{name}", DNS_COUNTERS[name], value=value)
        labels = ("offence", "source", "reason")
        refusals = CounterMetricFamily(
            "covey_refusals", "Refusals by kind, source and reason.", labels=labels
        )
        for labelled, count in counters.refusals.items():
            refusals.add_metric(labelled, count)
        yield refusals


def _lost_peers(losses: Iterable[Loss]) -> Metric:
    meaning = "Peers that have crashed or vanished in the last ten minutes, and have not been restarted."
    lost = GaugeMetricFamily("covey_peers_lost", meaning, labels=("name", "machine", "reason"))
    series = Counter(
        (loss.peer.name, stated_machine(loss.peer) or address_of(loss.peer), loss.reason) for loss in losses
    )
    for labels, count in series.items():
        lost.add_metric(labels, count)
    return lost


def _crash_loops(loops: Iterable[Failures]) -> Metric:
    meaning = (
        "Failures of each program that has failed three times within ten minutes, until ten pass without one."
    )
    metric = GaugeMetricFamily("covey_crash_loop_failures", meaning, labels=("name", "machine"))
    series: Counter[tuple[str, str]] = Counter()
    for loop in loops:
        series[loop.name, stated_machine(loop.peer) or address_of(loop.peer)] += loop.count
    for labels, count in series.items():
        metric.add_metric(labels, count)
    return metric


def _ports(instances: Iterable[Instance]) -> Iterator[Metric]:
    """Yield the health of the offered ports. That of a hidden one is unknown here."""
    series: defaultdict[tuple[str, str, str], set[str]] = defaultdict(set)
    for instance in instances:
        if instance.state != "hidden":
            series[instance.name, instance.machine, str(instance.port)].add(instance.state)
    names = "name", "machine", "port"
    meaning = "0 if an offered port is down or lost, 1 if it is healthy or in maintenance."
    up = GaugeMetricFamily("covey_port_up", meaning, labels=names)
    meaning = "1 for each offered port that is in maintenance."
    maintenance = GaugeMetricFamily("covey_port_maintenance", meaning, labels=names)
    for labels, states in series.items():
        # Ports that differ only in their address share a series, which must not conceal a failure.
        up.add_metric(labels, int(states.isdisjoint(("down", "lost"))))
        if "maintenance" in states:
            maintenance.add_metric(labels, 1)
    yield up
    yield maintenance


def registry_of(node: Node, status: Status) -> CollectorRegistry:
    """Return the registry with the metrics of a node."""
    registry = CollectorRegistry(auto_describe=False)
    registry.register(_NodeCollector(node, status))
    return registry
