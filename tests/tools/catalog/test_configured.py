import asyncio
import sys
from contextlib import nullcontext

import pytest

from covey.errors import ProviderGone
from covey.mesh import Node
from covey.mesh.catalog.offer import offer_settings
from covey.security.trust.patterns import Patterns
from covey.security.trust.permissions import Permissions
from covey.tools.catalog.config_file import AgentConfig, ServiceSettings
from covey.tools.catalog.configured import Configured
from covey.tools.catalog.formats import prometheus_targets
from tests.mesh.key_helpers import CertificateAuthority
from tests.simulation import simulated
from tests.waiting import until

pytestmark = pytest.mark.integration
FIXED = AgentConfig(("fixed",), (offer_settings("ssh", 22, check="none"),))


async def test_changes_of_the_file_apply_and_invalid_ones_do_not(tmp_path, loopback, caplog):
    file = tmp_path / "agent.toml"

    def write(text):
        (tmp_path / "new").write_text(text)
        (tmp_path / "new").replace(file)

    write('tags = ["a", "fixed"]\noffer.web = {port = 80, check = "none"}\nserve.hi = ["echo"]')
    async with Node(interface=loopback) as node, Configured(node, FIXED, str(file), print, interval=0.01):
        first = node.groups, node.own_services
        assert first == ({"a", "fixed"}, {"port://ssh 22 up", "port://web 80 up", "hi"})
        changes = node.follow("web")
        await anext(changes)

        write('tags = ["b"]\noffer.web = {port = 0}')
        await until(lambda: "agent.toml: offer.web.port" in caplog.text)
        write("".join(f"offer.w{port} = {{port = {port}}}\n" for port in range(1, 300)))
        await until(lambda: "at most 256" in caplog.text)
        file.unlink()
        await until(lambda: "No such file" in caplog.text)
        assert (node.groups, node.own_services) == first

        write('tags = ["b"]\noffer.web = {port = 81, check = "none", tags = ["v=2"]}')
        while (ports := [instance.port for instance in await anext(changes)]) != [81]:
            assert ports
        assert (node.groups, node.own_services) == (
            {"b", "fixed"},
            {"port://ssh 22 up", "port://web 81 up v=2"},
        )
        write('offer.web = {port = 81, check = "none", tags = ["v=3"], check_interval = 1e9}')
        await until(lambda: "port://web 81 up v=3" in node.own_services)
        await asyncio.sleep(1.1)  # The long interval begins after the next check.
        write('offer.web = {port = 81, check = ["false"], check_interval = 0.1}')
        await until(lambda: "port://web 81 down" in node.own_services)


@pytest.mark.skipif(sys.platform == "win32", reason="Windows has no executable bit")
async def test_a_rejected_file_applies_once_its_program_exists(tmp_path, loopback, caplog):
    file, script = tmp_path / "agent.toml", tmp_path / "script"
    file.touch()
    script.write_text("#!/bin/sh\n")
    async with Node(interface=loopback) as node, Configured(node, FIXED, str(file), print, interval=0.01):
        file.write_text(f'serve.hi = ["{script}"]')
        await until(lambda: "not executable" in caplog.text)
        await asyncio.sleep(0.2)
        script.chmod(0o755)
        await until(lambda: "hi" in node.own_services)
    assert caplog.text.count("not executable") == 1


async def test_tags_and_services_return_with_their_permission(tmp_path, loopback):
    (file := tmp_path / "agent.toml").write_text(f"tags = ['a']\nserve.hi = ['{sys.executable}']")
    ca = CertificateAuthority(tmp_path)
    node = Node(trust=ca.member("db1"), interface=loopback)
    async with node, Configured(node, FIXED, str(file), print, interval=0.01):
        before = node.groups, node.own_services
        ca.certify("db1", Permissions(groups=Patterns(()), offer=Patterns(())))
        await until(lambda: not (node.groups or node.own_services))
        ca.certify("db1", Permissions())
        await until(lambda: (node.groups, node.own_services) == before)


@pytest.mark.skipif(sys.platform == "win32", reason="it needs a shell")
async def test_a_hanging_check_holds_up_neither_the_start_nor_a_reload(tmp_path, loopback):
    file, gate = tmp_path / "agent.toml", tmp_path / "gate"
    script = f"until [ -e {gate} ]; do sleep 0.1; done"
    slow = f'offer.a = {{port = 1, check_timeout = 600, check = ["sh", "-c", "{script}"]}}'
    file.write_text(f'{slow}\noffer.b = {{port = 2, check_timeout = 600, check = ["sleep", "600"]}}')
    async with Node(interface=loopback) as node, Configured(node, FIXED, str(file), print, interval=0.01):
        assert [port.reason for port in node.instances()] == ["its first check is still running"] * 2 + [""]
        gate.touch()
        await until(lambda: "port://a 1 up" in node.own_services)
        file.write_text('offer.b = {port = 2, check = "none"}')
        await until(lambda: node.own_services == {"port://b 2 up", "port://ssh 22 up"})


async def test_maintenance_withdraws_ports_and_drains_services_until_its_line_is_removed(tmp_path, loopback):
    file = tmp_path / "agent.toml"
    usual = f"offer.web = {{port = 80, check = 'none'}}\nserve.hi = ['{sys.executable}']"
    file.write_text(usual)
    started, may_end = asyncio.Event(), asyncio.Event()

    async def answer(_program, _call):
        started.set()
        await may_end.wait()
        return b"done"

    def states():
        return [(port.state, port.reason) for port in client.instances()]

    async with Node(interface=loopback) as client:
        async with (
            Node(interface=loopback) as node,
            Configured(node, FIXED, str(file), answer, interval=0.01, drain=0),
        ):
            await until(lambda: states() == [("up", "")] * 2)
            call = asyncio.create_task(client.call("hi", b""))
            await started.wait()
            file.write_text(f"maintenance = 'new disk'\n{usual}")
            await until(lambda: states() == [("maintenance", "new disk")] * 2)
            assert await client.find("web") == prometheus_targets(client.instances()) == []
            await until(lambda: "hi" not in node.own_services)

            # The running call outlasts `drain`, and does not delay the return.
            file.write_text(usual)
            await until(lambda: states() == [("up", "")] * 2 and "hi" in node.own_services)
            may_end.set()
            assert await call == b"done"
            assert await client.call("hi", b"") == b"done"
            file.write_text(f"maintenance = 'reboot'\n{usual}")
            await until(lambda: states() == [("maintenance", "reboot")] * 2)

        await until(lambda: not client.peers())
        assert states() == [("maintenance", "reboot")] * 2
        async with Node(interface=loopback) as node, Configured(node, FIXED, str(file), answer):
            assert node.own_services == {"port://ssh 22 down", "port://web 80 down"}


@pytest.mark.parametrize("ends_in_time", [True, False])
@simulated
async def test_an_agent_that_stops_in_maintenance_drains_as_usual(world, ends_in_time):
    lan = world.link()
    agent, client = [await world.host(name, lan).start_node() for name in ("agent", "client")]
    services = {"hi": ServiceSettings(("hi",))}

    async def answer(_program, _call):
        await asyncio.sleep(23 if ends_in_time else 27)
        return b"done"

    async def maintain_and_stop():
        configured = Configured(agent.node, AgentConfig(), None, answer, drain=5)
        await configured._apply(AgentConfig(services=services))
        await asyncio.sleep(5)
        await configured._apply(AgentConfig(services=services, maintenance="new disk"))
        await asyncio.sleep(15)
        await configured.drain()

    stopping = agent.run(maintain_and_stop())
    await client.run(client.node.wait_for_service("hi"))
    with nullcontext() if ends_in_time else pytest.raises(ProviderGone):
        assert await client.run(client.node.call("hi", b"", timeout=60)) == b"done"
    await stopping


@simulated
async def test_the_limit_of_a_service_applies_and_follows_a_reload(world):
    lan = world.link()
    agent, client = [await world.host(name, lan).start_node() for name in ("agent", "client")]

    async def answer(_program, _call):
        await asyncio.sleep(10)
        return b""

    configured = agent.call(Configured, agent.node, AgentConfig(), None, answer)
    for limit in (1, 4):
        await agent.run(configured._apply(AgentConfig(services={"hi": ServiceSettings(("hi",), limit)})))
        await asyncio.sleep(2)
        began = world.now
        await asyncio.gather(*(client.run(client.node.call("hi", b"", timeout=60)) for _ in range(4)))
        assert round(world.now - began, -1) == 40 / limit
