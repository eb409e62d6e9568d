import asyncio

import pytest

from covey.system.interface_watch import InterfaceWatch
from tests.conftest import LanFactory


@pytest.mark.lan
@pytest.mark.parametrize("has_netlink", [True, False])
async def test_a_change_is_reported(
    lan: LanFactory, monkeypatch: pytest.MonkeyPatch, has_netlink: bool
) -> None:
    (host,) = lan(1).hosts
    changed = asyncio.Event()
    if not has_netlink:
        monkeypatch.setattr("covey.system.interface_snapshot.subscribe", refuse)
        monkeypatch.setattr("covey.system.interface_snapshot._POLL_INTERVAL", 0.01)
    with host.inside():
        async with asyncio.timeout(60), InterfaceWatch(changed.set):
            host.change_address("10.77.0.99/24")
            await changed.wait()


def refuse() -> None:
    raise PermissionError
