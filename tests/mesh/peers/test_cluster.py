"""Failure detection in whole meshes. Every node runs the real protocol on a seeded, simulated network."""

import pytest

from covey.discovery.announce.wire import Suspicion
from covey.discovery.beacon.pace import BeaconSettings
from covey.mesh.events import Evasive, Exited
from covey.tools.simulate.cluster import Cluster
from tests.marks import further_seeds_repeat

pytestmark = pytest.mark.integration
both_layouts = pytest.mark.parametrize("routed", [False, True], ids=["link", "routed"])


class Mesh(Cluster):
    """A cluster whose nodes have all met. On a link it exceeds 25 nodes by default, so announcements are rare."""

    def __init__(self, size=None, *, routed=False, latency=0.0, interval=1.0, seed=1):
        super().__init__(seed, BeaconSettings(interval=interval), self._note, is_routed=routed)
        self.exits, self.suspicions = [], []
        self.network.latency = latency
        size = size or (14 if routed else 28)
        self.hosts = [self.add(number / 1000, number % 2) for number in range(size)]
        self.run(6 * interval)
        assert self.is_whole()

    def _note(self, observer, event):
        if isinstance(event, Exited | Evasive):
            entry = self.schedule.now, observer, self.network.hosts[event.peer.uuid]
            if isinstance(event, Evasive):
                self.suspicions.append(entry)
            else:
                self.exits.append((*entry, event.reason))

    def run(self, seconds):
        self.schedule.run(self.schedule.now + seconds)

    def is_whole(self):
        """Whether every living node knows exactly the other living ones."""
        living = {host.uuid for host in self.network.living}
        return all(
            self.nodes[node].table.records.keys() == living - {node.uuid} for node in self.network.living
        )

    def false_exits(self):
        return [entry for entry in self.exits if entry[0] < entry[2].died_at]

    def sent_per_node(self, seconds):
        before = self.network.sent.total()
        self.run(seconds)
        return (self.network.sent.total() - before) / seconds / len(self.network.living)

    def lie(self, liar, victim, suspicion=Suspicion.UNREACHABLE):
        everyone = [host.uuid for host in self.network.living]
        self.nodes[liar].announcer.report(
            victim.uuid, suspicion, everyone, self.schedule.now, broadcast=False
        )
        self.network.flush(liar)


@both_layouts
@pytest.mark.parametrize(("vanish", "limit"), [(False, 2.0), (True, 3.9)], ids=["killed", "vanished"])
def test_a_failure_is_known_to_all_within_seconds(routed, vanish, limit):
    mesh = Mesh(routed=routed)
    for victim in mesh.hosts[:3]:
        mesh.kill(victim, vanish=vanish)
        mesh.run(limit)
        assert mesh.is_whole()
    assert {entry[1:3] for entry in mesh.exits} <= {entry[1:] for entry in mesh.suspicions}
    assert not mesh.false_exits()


@both_layouts
def test_a_third_of_all_nodes_fail_at_once(routed):
    mesh = Mesh(33, routed=routed)
    for victim in mesh.hosts[::3]:
        mesh.kill(victim, vanish=True)
    mesh.run(5.0)
    assert mesh.is_whole()
    assert not mesh.false_exits()


def test_a_mass_failure_costs_each_survivor_few_datagrams_per_failed_peer():
    mesh = Mesh(60, routed=True)
    for victim in mesh.hosts[::3]:
        mesh.kill(victim, vanish=True)
    assert 5.0 * mesh.sent_per_node(5.0) / 20 < 16
    assert mesh.is_whole()


@both_layouts
def test_reports_from_across_a_short_lossy_partition_remove_nobody_on_this_side(routed):
    mesh = Mesh(28, routed=routed)
    mesh.network.loss = 0.3
    mesh.partition(3.0)
    mesh.run(8.0)
    assert all(observer.side != host.side for _, observer, host, _ in mesh.exits)


def test_a_long_run_of_neighbours_fails_at_once():
    mesh = Mesh(50)
    for victim in sorted(mesh.hosts, key=lambda host: host.uuid)[:30]:
        mesh.kill(victim, vanish=True)
    mesh.run(6.5)
    assert mesh.is_whole()


def test_a_rolling_restart_shows_only_goodbyes():
    mesh = Mesh()
    for host in mesh.hosts:
        mesh.leave(host)
        mesh.add(0.05)
        mesh.run(0.1)
    mesh.run(5.0)
    assert mesh.is_whole()
    assert {reason for *_, reason in mesh.exits} == {"goodbye"}
    assert not mesh.suspicions


@both_layouts
def test_a_node_at_rest_sends_a_few_packets_per_second(routed):
    mesh = Mesh(routed=routed)
    assert mesh.sent_per_node(10.0) < 5.5


def test_a_longer_beacon_interval_slows_the_ring_down():
    mesh = Mesh(routed=True, interval=5.0)
    assert mesh.sent_per_node(50.0) < 1.2


@both_layouts
@pytest.mark.parametrize("latency", [0.0, 0.15], ids=["lan", "wan"])
@pytest.mark.parametrize("rounds", further_seeds_repeat([7, 15], first=1))
def test_loss_and_a_liar_cause_no_exit_and_hide_no_failure(routed, latency, rounds):
    mesh = Mesh(routed=routed, latency=latency)
    mesh.network.loss = 0.3
    for _ in range(rounds):
        mesh.lie(mesh.hosts[0], mesh.hosts[1])
        mesh.run(1.1)
    assert not mesh.exits
    mesh.kill(mesh.hosts[2], vanish=True)
    mesh.run(10.0 if latency else 7.0)  # A node that loses every report has to wait for their repetition.
    assert mesh.is_whole()


@both_layouts
@pytest.mark.parametrize("rounds", further_seeds_repeat([4, 10], first=1))
def test_outages_of_two_seconds_cause_no_exit(routed, rounds):
    mesh = Mesh(routed=routed)
    for host in mesh.hosts[:rounds]:
        host.is_plugged_in = False
        mesh.run(2.0)
        host.is_plugged_in = True
        mesh.run(0.13)
    mesh.run(5.0)
    assert not mesh.exits


@both_layouts
@pytest.mark.parametrize("seconds", further_seeds_repeat([3.3, 20.0, 6.0]))
def test_a_node_is_back_soon_after_a_longer_outage_and_learns_what_it_missed(routed, seconds):
    mesh = Mesh(routed=routed)
    mesh.hosts[0].is_plugged_in = False
    mesh.kill(mesh.hosts[1])
    mesh.run(seconds)
    mesh.hosts[0].is_plugged_in = True
    mesh.run(6.0)
    assert mesh.is_whole()
    assert all(mesh.hosts[0] in entry for entry in mesh.false_exits())


@both_layouts
def test_a_stopped_process_is_suspected_by_all_but_probed_by_few(routed):
    mesh = Mesh(routed=routed)
    stopped = mesh.hosts[0]
    mesh.freeze(stopped, 20.0)
    mesh.run(5.0)
    assert {observer for _, observer, _ in mesh.suspicions} == set(mesh.hosts[1:])
    assert len(stopped.held) <= 8
    mesh.run(20.0)
    assert not mesh.exits
    assert all(mesh.nodes[host].table.is_alive(stopped.uuid) for host in mesh.hosts[1:])


def test_lies_about_a_stopped_process_with_a_full_backlog_cause_no_exit():
    mesh = Mesh()
    mesh.network.backlog = 10
    mesh.freeze(mesh.hosts[0], 15.0)
    mesh.run(3.0)
    for _ in range(12):
        mesh.lie(mesh.hosts[1], mesh.hosts[0])
        mesh.lie(mesh.hosts[2], mesh.hosts[0])
        mesh.run(1.0)
    assert not mesh.exits


@both_layouts
def test_two_liars_cannot_pass_off_stopped_processes_as_a_mass_failure(routed):
    mesh = Mesh(routed=routed)
    for host in mesh.hosts[:6]:
        mesh.freeze(host, 4.0)
        mesh.lie(mesh.hosts[-1], host)
        mesh.lie(mesh.hosts[-2], host)
    mesh.run(5.0)
    assert not mesh.exits


@both_layouts
def test_starved_nodes_cause_no_exit(routed):
    mesh = Mesh(routed=routed)
    for _ in range(60):
        for host in mesh.network.random.sample(mesh.hosts, 5):
            if mesh.network.is_running(host):
                mesh.freeze(host, mesh.network.random.uniform(0.2, 5.0))
        mesh.run(0.25)
    mesh.run(10.0)
    assert not mesh.exits


@both_layouts
def test_a_node_that_some_cannot_hear_stays_while_others_confirm_it(routed):
    mesh = Mesh(routed=routed)
    mesh.network.blocked = {(mesh.hosts[0], host) for host in mesh.hosts[1::2]}
    mesh.run(20.0)
    assert not [entry for entry in mesh.exits if mesh.hosts[0] not in entry]
    assert not [entry for entry in mesh.exits if entry[1].side == 0 and entry[2] is mesh.hosts[0]]


@both_layouts
def test_a_node_that_hears_nothing_takes_nobody_with_it(routed):
    mesh = Mesh(routed=routed)
    mesh.network.blocked = {(host, mesh.hosts[0]) for host in mesh.hosts}
    mesh.run(15.0)
    assert all(mesh.hosts[0] in entry for entry in mesh.exits)


@both_layouts
def test_a_partition_is_noticed_and_heals_within_seconds(routed):
    mesh = Mesh(28, routed=routed)
    mesh.partition(15.0)
    mesh.run(6.5)
    assert len(mesh.exits) == 2 * 14 * 14
    assert all(observer.side != host.side for _, observer, host, _ in mesh.exits)
    mesh.run(8.5 + 5.0)
    assert mesh.is_whole()


@both_layouts
@pytest.mark.parametrize("rounds", further_seeds_repeat([10, 20], first=1))
def test_churn_causes_no_false_event(routed, rounds):
    mesh = Mesh(routed=routed)
    random = mesh.network.random
    for _ in range(rounds):
        host = random.choice([node for node in mesh.network.living if mesh.network.is_running(node)])
        fault = random.choice(["kill", "vanish", "leave", "freeze"])
        if fault == "freeze":
            mesh.freeze(host, 4.0)
        else:
            mesh.leave(host) if fault == "leave" else mesh.kill(host, vanish=fault == "vanish")
            mesh.add(random.random())
        mesh.run(random.uniform(0, 2))
    mesh.run(10.0)
    assert mesh.is_whole()
    assert not mesh.false_exits()
    assert all(at >= host.died_at or at <= host.resumes_at for at, _, host in mesh.suspicions)
