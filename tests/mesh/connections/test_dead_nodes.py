"""A dead node costs few calls through hubs, because every member would make them at the same hubs."""

import pytest

from covey.discovery.relay.client import RelayClient
from covey.mesh import Node
from tests.mesh.paths import firewall, path
from tests.waiting import until

__all__ = ["firewall", "path"]


@pytest.mark.integration
@pytest.mark.parametrize("path", ["direct"])
async def test_a_newcomer_neither_learns_of_nor_calls_a_node_that_has_exited(
    firewall, enter, loopback, secret, monkeypatch
):
    hub = await enter("hub", **firewall.hub_options)
    async with Node("gone", mesh="lab", secret=secret, interface=loopback, **firewall.options()) as gone:
        await until(lambda: hub.peers() and gone.peers())
    await until(lambda: not hub.peers())
    callees, call = [], RelayClient.call
    monkeypatch.setattr(
        RelayClient, "call", lambda self, callee, *rest: callees.append(callee) or call(self, callee, *rest)
    )
    await enter("last", **firewall.options())  # A newcomer gets this node's tuple after the older ones.
    await until(hub.peers)
    newcomer = await enter("newcomer", **firewall.options())
    await until(lambda: len(newcomer.peers()) == 2)
    assert gone.uuid not in [known.uuid for known in newcomer.directory()]
    assert callees.count(gone.uuid) == 0
