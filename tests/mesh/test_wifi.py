"""A node tells its peers at which addresses it may use Wi-Fi."""

from __future__ import annotations

from covey.mesh import wifi
from covey.mesh.headers import HEADER_WIFI
from covey.system.interface import Flag, Hardware, Interface


def test_many_ipv6_addresses_do_not_hide_the_ipv4_address(monkeypatch):
    link = "en0", 2, Flag.UP | Flag.RUNNING, Hardware.ETHERNET
    temporary = [Interface(*link, 6, f"2001:db8::{number}", 64) for number in range(1, 12)]
    monkeypatch.setattr(
        wifi, "interface_addresses", lambda: [*temporary, Interface(*link, 4, "10.0.0.7", 24)]
    )
    monkeypatch.setattr(wifi, "is_wireless", lambda _: None)
    assert "10.0.0.7" in wifi.wifi_headers()[HEADER_WIFI].split()
