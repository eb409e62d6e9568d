"""Members meet although a revocation has given them different secrets for their announcements."""

from pathlib import Path

import pytest

from tests.conftest import LanFactory
from tests.lan.routed import two_lans
from tests.mesh.conftest import RemoteFactory, remote
from tests.mesh.key_helpers import CertificateAuthority

__all__ = ["remote"]

pytestmark = pytest.mark.lan


@pytest.mark.parametrize("by_seed", [False, True], ids=["on one link", "by a seed"])
async def test_a_new_member_and_one_that_missed_a_revocation_find_each_other(
    remote: RemoteFactory, lan: LanFactory, tmp_path: Path, *, by_seed: bool
) -> None:
    """The newcomer's membership has the new revocation list and secret, which the other member has not received."""
    ca = CertificateAuthority(tmp_path)
    unaware, bad = ca.member("unaware"), ca.member("bad")
    ca.revoke(bad)
    ca.member("newcomer")
    first, second = two_lans(lan)[::2] if by_seed else lan(hosts=2).hosts
    seeds = ["gossip_bind=tcp://*:5670"], [f"seeds={first.address}"]
    options = seeds if by_seed else ([], [])
    old = await remote("unaware", first, f"authority={unaware.directory}", *options[0])
    new = await remote("newcomer", second, f"authority={tmp_path / 'newcomer'}", *options[1])
    assert (await old.wait_event("Entered"))["name"] == "newcomer"
    assert (await new.wait_event("Entered"))["name"] == "unaware"
