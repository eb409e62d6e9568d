"""What subscriptions cost their client and the broker."""

import math

import pytest

from covey.mqtt.protocol.messages import Batch
from covey.mqtt.protocol.packets import PacketRefused
from covey.mqtt.protocol.requests import Options
from covey.mqtt.sessions import router
from covey.mqtt.sessions.access import Guest
from covey.mqtt.sessions.accounting import Accounts
from covey.mqtt.sessions.session import ClientSession, Subscription


def subscribe(index, client, name):
    index.add(name, Subscription(client, name, Options(1), wants_retained=True))


def unsubscribe(index, client, name):
    index.remove(name, client.subscriptions[name])


@pytest.mark.parametrize("other_filter", ["x/y/z", "x/y/other", "x/y", "x/y/z/below"])
def test_unsubscribing_returns_the_quota_that_subscribing_took(other_filter):
    accounts = Accounts()
    index = router.Router(accounts, lambda *_: True)
    first, second = (ClientSession(name, Guest(""), accounts) for name in "ab")
    subscribe(index, second, "lasting")
    before = first.memory, second.memory, accounts.state_bytes
    subscribe(index, first, "x/y/z")
    subscribe(index, second, other_filter)
    subscribe(index, first, "x/y/z")  # This replaces the subscription.
    unsubscribe(index, first, "x/y/z")
    unsubscribe(index, second, other_filter)
    assert (first.memory, second.memory, accounts.state_bytes) == before


def test_levels_count_for_a_client_after_the_filter_that_added_them_is_gone(monkeypatch):
    monkeypatch.setattr(router, "MAX_SESSION_BYTES", 1 << 20)
    accounts = Accounts()
    index = router.Router(accounts, lambda *_: True)
    client = ClientSession("c", Guest(""), accounts)

    def fill():
        for number in range(100):
            levels = f"{number}" + "/" * 199
            subscribe(index, client, levels + "first")
            subscribe(index, client, levels + "second")
            unsubscribe(index, client, levels + "first")

    with pytest.raises(PacketRefused, match="its subscriptions"):
        fill()
    assert accounts.state_bytes <= router.MAX_SESSION_BYTES


@pytest.mark.parametrize("path", ["route", "route_to", "replay"])
@pytest.mark.parametrize(
    ("identifiers", "copies"),
    [((1, 2, 3), [(1,), (2,), (3,)]), ((0, 0, 0), [()]), ((0, 1, 0), [(), (1,)]), ((1, 1, 2), [(1,), (2,)])],
)
def test_a_client_gets_a_copy_for_each_subscription_identifier(path, identifiers, copies):
    accounts = Accounts()
    index = router.Router(accounts, lambda *_: True)
    client = ClientSession("flows", Guest(""), accounts)
    for name, identifier in zip(("tele/#", "tele/+", "tele/lamp"), identifiers, strict=True):
        index.add(name, Subscription(client, name, Options(1, identifier=identifier), wants_retained=True))
    batch = Batch("tele/lamp", [b"on"], 1)
    arguments = {"route": [batch], "route_to": [client, batch], "replay": [batch, -math.inf]}
    getattr(index, path)(*arguments[path])
    assert sorted(message.ids for message in client.queued()) == copies
