"""Lets nodes of one process use multicast topics on the loopback."""

from covey.system.interface_lookup import interface_addresses
from tests.mesh.topics.multicast.patience import be_patient


def multicast_on_loopback(monkeypatch):
    """Make even one message for one subscriber start a feed, and wait for it."""
    be_patient(monkeypatch.setattr)
    link = next(interface for interface in interface_addresses() if interface.address == "127.0.0.1")
    monkeypatch.setattr("covey.mesh.topics.multicast.network.shared_link", lambda *_: link)
    for name, value in (
        ("MIN_RECEIVERS", 1),
        ("MIN_REMAINING", 1),
        ("BUSY_LOAD", 0),
        ("MAX_FIRST_COPIES", 0),
    ):
        monkeypatch.setattr(f"covey.mesh.topics.multicast.tuning.{name}", value)
