import sys

import pytest

PROGRAM = """
from covey.discovery.link_kinds import link_kind_towards
kinds = map(link_kind_towards, ("127.0.0.1", "10.77.0.9", "10.78.0.9", "10.8.0.9", "fe80::9%radio", "fd00::9"))
print(*(kind.name if kind is not None else "-" for kind in kinds))
"""


@pytest.mark.lan
def test_routes_have_the_kind_of_their_link(lan) -> None:
    (host,) = lan(1).hosts
    host.add_interface("radio", "10.78.0.1/24", network="air")
    host.pretend_wireless("radio")
    host.shell("ip tuntap add office mode tun; ip addr add 10.8.0.1/24 dev office; ip link set office up")
    kinds = host.run_sync([sys.executable, "-c", PROGRAM]).output.strip()
    assert kinds == "LOCAL CABLE WIFI TUNNEL WIFI -"
