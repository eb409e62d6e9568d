"""A member whose certificate does not fit into an announcement sends no datagrams, and is found by connecting."""

import asyncio

import pytest

from covey.security.trust.patterns import Patterns
from covey.security.trust.permissions import Permissions
from tests.mesh.key_helpers import CertificateAuthority
from tests.simulation import simulated
from tests.simulation.meshes import SEED, names, two_sites

pytestmark = pytest.mark.integration
MANY_TOPICS = Permissions(Patterns(tuple(f"plant/hall{number}/line/sensors/**" for number in range(40))))


@pytest.mark.parametrize("large", ["server", "other"])
@simulated
async def test_a_member_that_cannot_announce_itself_relies_on_no_datagrams(world, tmp_path, caplog, large):
    authority = CertificateAuthority(tmp_path)
    hosts = two_sites(world)
    members = {}
    for host in hosts:
        trust = authority.member(host.name, MANY_TOPICS if host.name == large else Permissions())
        role = {"seeds": hosts[0].address} if members else {"gossip_bind": SEED}
        members[host.name] = await host.start_node(trust=trust, **role)
    await asyncio.sleep(10)
    for name, member in members.items():
        assert names(member) == sorted(members.keys() - {name})
        assert member.node._running.connections.announcer.is_served == (name != large)
    assert "refused" not in caplog.text
