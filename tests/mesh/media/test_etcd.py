"""Whole nodes that discover each other through a real etcd, which the simulator does not model."""

import asyncio
import shutil

import pytest

import covey
from covey.security.trust.authority import Authority
from tests.discovery.etcd_server import EtcdServer
from tests.mesh.key_helpers import CertificateAuthority

pytestmark = pytest.mark.interop


@pytest.mark.parametrize("order", [("informed", "late"), ("late", "informed")], ids="-".join)
async def test_a_member_that_missed_a_revocation_meets_the_others(loopback, tmp_path, order):
    authority = CertificateAuthority(tmp_path)
    for name in order:
        authority.member(name)
    authority.revoke(authority.member("revoked"))
    shutil.copyfile(authority.issuer.revocations_path, tmp_path / "informed" / "revocations")
    async with EtcdServer(tmp_path) as server:
        options = {"mesh": authority.mesh, "interface": loopback, "discover": [], "etcd": server.url}
        first, second = (covey.Node(name, **options, trust=Authority(tmp_path / name)) for name in order)
        async with first, second, asyncio.timeout(30):
            await asyncio.gather(first.wait_for_peers(), second.wait_for_peers())
