"""Whole nodes that discover each other through a real etcd, which the simulator does not model."""

import asyncio
from types import SimpleNamespace

import pytest

import covey
from tests.discovery.etcd_server import EtcdServer
from tests.simulation.explorer.security import MESH, Certificates

pytestmark = pytest.mark.interop


@pytest.mark.parametrize("order", [("informed", "late"), ("late", "informed")], ids="-".join)
async def test_a_member_that_missed_a_revocation_meets_the_others(loopback, tmp_path, order):
    security = Certificates(tmp_path)
    for name in (*order, "revoked"):
        security.enroll(name, restricted=False)
    security.revoke("revoked", SimpleNamespace(name="informed"))
    async with EtcdServer(tmp_path) as server:
        options = {"mesh": MESH, "interface": loopback, "discover": [], "etcd": server.url}
        first, second = (covey.Node(name, **options, **security.credentials(name)) for name in order)
        async with first, second, asyncio.timeout(30):
            await asyncio.gather(first.wait_for_peers(), second.wait_for_peers())
