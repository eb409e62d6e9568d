"""Busy topics move to multicast between hosts, and back, without breaking a promise.

These tests need a kernel, and must not depend on pace. The simulator's `test_multicast.py` has those that do.
"""

import asyncio
import json
import socket
import sys
from pathlib import Path

import pytest

from covey.mesh.topics.multicast.wire import DATAGRAM, FIRST, PORT
from covey.security.secret import Secret
from covey.security.trust.authority import REVOCATIONS_FILE
from covey.security.trust.certificate import REVOCATIONS_TITLE
from covey.security.trust.signing import enarmor
from tests.lan.programs.feed import MARKER
from tests.mesh.key_helpers import CertificateAuthority

pytestmark = pytest.mark.lan

ROOT = Path(__file__).parents[3]
STEADY = [3000, 50]
"""Bytes per message, and messages per second."""


class Studio:
    """A publisher on the first host, and programs with subscribers on the others."""

    def __init__(self, network, secret):
        self.network = network
        self.camera_host, *self.hosts = network.hosts
        self.environment = {"COVEY_SECRET_FILE": secret}
        self.viewers = []
        self.subscribers = 0

    async def start(self, host, subscribers, env=None, **options):
        argument = json.dumps({"subscribers": subscribers, **options})
        command = [sys.executable, "-m", "tests.lan.programs.feed", argument]
        program = await host.start(command, env=env or self.environment, cwd=ROOT)
        if subscribers:
            self.viewers.append(program)
            self.subscribers += subscribers
        return program

    async def stream(self, load=STEADY, env=None, **options):
        self.camera = await self.start(self.camera_host, 0, env, **options)
        await self.ask(subscribers=self.subscribers, stream=load)

    def logs(self):
        return "".join(program.errors() for program in (self.camera, *self.viewers))

    async def ask(self, **request):
        await self.camera.write_json(request)
        return await self.camera.read_json()

    async def states(self, viewers=None):
        for viewer in viewers or self.viewers:
            await viewer.write_json({})
        return [state for viewer in viewers or self.viewers for state in (await viewer.read_json())["nodes"]]

    async def wait(self, condition, viewers=None):
        """Wait until a condition holds for each subscriber, and return their states."""
        deadline = asyncio.get_running_loop().time() + 40
        while not all(map(condition, states := await self.states(viewers))):
            assert asyncio.get_running_loop().time() < deadline, f"{states}\n{self.logs()}"
            await asyncio.sleep(0.05)
        return states

    async def wait_multicast(self, count):
        deadline = asyncio.get_running_loop().time() + 40
        while (await self.ask())["multicast"] != count:
            assert asyncio.get_running_loop().time() < deadline, self.logs()
            await asyncio.sleep(0.05)

    async def wait_logged(self, text):
        deadline = asyncio.get_running_loop().time() + 40
        while text not in self.camera.errors():
            assert asyncio.get_running_loop().time() < deadline, self.logs()
            await asyncio.sleep(0.05)

    async def flow(self, messages=20, viewers=None):
        """Wait until the subscribers have received this many more messages."""
        number = (await self.ask())["published"] + messages
        return await self.wait(lambda state: state["last"] >= number, viewers)

    async def settle(self, viewers=None, **last_request):
        """Stop publishing, check that every message arrived or was counted, and return the numbers of missed ones."""
        state = await self.ask(stream=None, **last_request)
        published = state["published"]
        states = await self.wait(lambda state: _accounted(state) >= published, viewers)
        assert [(_accounted(state), state["wrong"]) for state in states] == [(published, 0)] * len(states)
        assert state["errors"] == 0
        assert "Traceback" not in self.logs()
        return {state["missed"] for state in states}


def _accounted(state):
    return state["received"] + state["missed"]


@pytest.fixture
def studio(lan, tmp_path):
    Secret.generate().save(tmp_path / "secret")
    return Studio(lan(hosts=3), str(tmp_path / "secret"))


def datagrams_in(capture):
    """Return the group and the payload of each IPv4 datagram of a feed."""
    udp = [
        frame for frame in capture.frames() if frame[12:14] == b"\x08\0" and frame[23] == socket.IPPROTO_UDP
    ]
    return [(socket.inet_ntoa(frame[30:34]), frame[42:]) for frame in udp if frame[36:38] == PORT.to_bytes(2)]


@pytest.mark.promise("capture")
async def test_a_busy_topic_survives_loss_and_a_cut(studio):
    many, single = studio.hosts
    await studio.start(many, 3)
    await studio.start(single, 1)
    await studio.stream()
    await studio.wait_multicast(4)
    with studio.network.capture() as capture:
        await studio.flow()
    assert sum(len(data) for _, data in datagrams_in(capture)) > 20 * STEADY[0]
    assert MARKER not in capture
    while (await studio.ask())["reported"] != {"cam/frames": 4}:  # Traffic is reported once a second.
        await studio.flow(5)

    single.drop(10, match=f"udp dport {PORT}")
    await studio.flow(40)
    single.drop(100, match=f"udp dport {PORT}")
    await studio.wait_logged("'viewer' at 10.77.0.3:")
    await studio.wait_logged("by TCP: multicast no longer reaches it")
    await studio.wait_multicast(3)
    await studio.flow()
    single.heal()
    await studio.wait_multicast(4)
    assert await studio.settle() == {0}


@pytest.mark.promise("forged-multicast")
async def test_forged_and_replayed_datagrams_are_reported_and_cost_no_message(studio):
    viewers, outsider = studio.hosts
    await studio.start(viewers, 4)
    await studio.stream([1000, 50])
    await studio.wait_multicast(4)

    async def forge(host):
        """Pause the stream, and replay its last datagram under the next numbers."""
        await studio.settle()
        with studio.network.capture() as capture:
            await studio.settle(burst=1, size=1000)
        group, recorded = [datagram for datagram in datagrams_in(capture) if datagram[1][12] & FIRST][-1]
        feed, number, flags = DATAGRAM.unpack_from(recorded)
        with host.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
            for ahead in range(20):
                sock.sendto(
                    DATAGRAM.pack(feed, number + ahead, flags) + recorded[DATAGRAM.size :], (group, PORT)
                )

    await forge(outsider)
    await studio.ask(stream=[1000, 50])
    await studio.wait(lambda state: state["tampering"] == 20)
    assert "forged" not in studio.camera.errors()

    await forge(studio.camera_host)  # The source address is right.
    await studio.wait(lambda state: state["tampering"] > 20)
    await studio.wait_logged("it received forged datagrams")
    await studio.ask(stream=[1000, 50])
    await studio.flow()
    assert await studio.settle() == {0}


async def test_a_publisher_whose_address_changes_is_not_taken_for_a_forger(studio):
    await studio.start(studio.hosts[0], 4)
    await studio.stream([1000, 50])
    await studio.wait_multicast(4)
    studio.camera_host.change_address("10.77.0.99/24")
    await studio.flow()
    assert {state["tampering"] for state in await studio.wait(lambda _: True)} == {0}


@pytest.mark.parametrize("is_declared", [False, True])
async def test_wifi_anywhere_on_the_link_keeps_topics_on_tcp_unless_overridden(studio, is_declared):
    viewers, laptop = studio.hosts
    await studio.start(viewers, 4)
    await studio.start(viewers, 1, multicast=False)
    await studio.stream()
    await studio.wait_multicast(4)
    await studio.wait_logged("it has multicast turned off")

    if not is_declared:
        laptop.pretend_wireless()
    environment = studio.environment | {"COVEY_WIFI": "yes" if is_declared else "no"}
    await laptop.start([sys.executable, "-m", "covey", "agent", "--name", "laptop"], env=environment)
    await studio.wait_logged("'laptop' at 10.77.0.3 may use Wi-Fi")
    await studio.wait_multicast(0)
    await studio.flow()
    assert await studio.settle() == {0}
    await studio.ask(then="exit")

    await studio.stream(env=studio.environment | {"COVEY_MULTICAST": "yes"})
    await studio.wait_multicast(4)


async def test_topics_go_by_multicast_over_ipv6_in_an_open_mesh(studio):
    for host in studio.network.hosts:
        host.shell("ip -4 addr flush dev eth0")
    studio.environment = {"COVEY_TRUST": "open"}
    await studio.start(studio.hosts[0], 4)
    await studio.stream()
    await studio.wait_multicast(4)
    await studio.flow(80)
    assert "[fe80:" in studio.camera.errors()
    assert await studio.settle() == {0}


@pytest.mark.promise("multicast-keys")
async def test_a_member_that_is_revoked_in_mid_stream_gets_nothing_more(studio, tmp_path):
    ca, (viewers, spy_host) = CertificateAuthority(tmp_path), studio.hosts
    members = {name: ca.member(name) for name in ("camera", "viewer", "spy")}
    environments = {name: {"COVEY_AUTHORITY": str(tmp_path / name)} for name in members}
    honest = await studio.start(viewers, 3, environments["viewer"])
    spy = await studio.start(spy_host, 1, environments["spy"])
    await studio.stream(env=environments["camera"])
    await studio.wait_multicast(4)
    await studio.flow()
    # The spy does not learn that its connection was closed, so it keeps its socket and its keys.
    spy_host.drop(100, match=f"udp dport != {PORT}", direction="received")
    spy_host.drop(100, match="ip protocol tcp", direction="received")
    (tmp_path / "camera" / REVOCATIONS_FILE).write_text(enarmor(REVOCATIONS_TITLE, ca.revoke(members["spy"])))
    await studio.wait_multicast(3)
    revoked_at = (await studio.ask())["published"]
    await studio.flow(viewers=[honest])
    assert (await studio.states([spy]))[0]["last"] < revoked_at
    assert await studio.settle([honest]) == {0}
