"""The values that keepers and subscriptions have after their certificates have changed."""

import asyncio
import os
import time

import pytest

from covey.security.trust.patterns import Patterns
from covey.security.trust.permissions import Permissions
from tests.mesh.key_helpers import CertificateAuthority
from tests.simulation import simulated

from .test_set_points import listen, retain
from .test_state import TOPIC, House, data

pytestmark = pytest.mark.integration
CELLAR = Patterns(("house/cellar/**",))


def certified_house(world, folder):
    house, authority = House(world, folder), CertificateAuthority(folder)
    names = "keeper", "panel", "display", "reader"
    house.trust = {name: {"trust": authority.member(name)} for name in names}
    return house, authority


async def certify(authority, name, **permissions):
    authority.certify(name, Permissions(**permissions))
    # The real clock may not have ticked since the last change.
    os.utime(authority.folder / name, ns=(time.time_ns(),) * 2)
    await asyncio.sleep(15)


@pytest.mark.parametrize("action", ["publish", "subscribe"])
@simulated
async def test_a_keeper_serves_no_topic_that_it_has_lost_a_permission_for(world, tmp_path, action):
    house, authority = certified_house(world, tmp_path)
    await house.keeper()
    panel = await house.node("panel")
    await retain(panel, b"open")
    await panel.exit()
    assert await house.get() == [b"open"]
    await certify(authority, "keeper", **{action: CELLAR})
    assert await house.get() == []
