"""Networks whose members cannot all connect to each other."""

from collections.abc import Sequence

from tests.conftest import LanFactory

from .host import Host

__all__ = [
    "drop_unsolicited",
    "forget_connections",
    "isolated_clients",
    "move_behind_nat",
    "no_connections",
    "only_port",
    "two_sites",
]

_NAT = """
table ip nat {{
  chain out {{ type nat hook postrouting priority srcnat; oifname "{0}" masquerade; }}
}}
table ip wall {{
  chain pass {{
    type filter hook forward priority 0
    ct state established,related accept
    iifname "{0}" drop
  }}
}}
"""
_FIREWALL = """
table ip wall {{
  chain own {{
    type filter hook input priority 0
    ct state established,related accept
    iif lo accept
    {0}
    drop
  }}
}}
"""


def two_sites(lan: LanFactory, server: str = "server", others: Sequence[str] = ()) -> tuple[Host, Host, Host]:
    """Return a public server, and a host in each of two sites behind a NAT. Both sites use the same addresses.

    The routers are called `gate1` and `gate2`; `others` names further public hosts.
    """
    hosts = lan([server, "gate1", "gate2", "laptop", "robot", *others]).hosts
    for gate, host, network in zip(hosts[1:3], hosts[3:5], ("br1", "br2"), strict=True):
        gate.add_interface("inner", "192.168.1.1/24", network=network)
        gate.shell(f"echo 1 > /proc/sys/net/ipv4/ip_forward; printf '{_NAT.format('eth0')}' | nft -f -")
        host.remove_interface("eth0")
        host.add_interface("eth0", "192.168.1.2/24", network=network)
        host.shell("ip route replace default via 192.168.1.1")
    return hosts[0], hosts[3], hosts[4]


def move_behind_nat(host: Host, number: int) -> None:
    """Change the private address of a host of `two_sites`."""
    host.change_address(f"192.168.1.{number}/24")
    host.shell("ip route replace default via 192.168.1.1")


def drop_unsolicited(gate: Host) -> None:
    """Make a router drop the packets of unknown connections, so that neither end sees a reset."""
    gate.shell(
        "echo 0 > /proc/sys/net/netfilter/nf_conntrack_tcp_loose\n"
        "nft add rule ip wall pass ct state invalid drop\n"
        "nft 'table ip quiet { chain own { type filter hook input priority 0; iifname eth0 drop; }; }'"
    )


def forget_connections(gate: Host) -> None:
    """Flush a router's connection tracking; Linux does so when the masquerading address is removed."""
    gate.change_address(str(gate.network_address))


def isolated_clients(lan: LanFactory) -> tuple[Host, Host, Host]:
    """Return a wired host, and two clients of a Wi-Fi with client isolation."""
    network = lan(["wired", "one", "other"])
    for name in ("one", "other"):
        network.switch.run(f"bridge link set dev {network[name].links['eth0'].port} isolated on")
    wired, one, other = network.hosts
    return wired, one, other


def only_port(lan: LanFactory, port: int) -> tuple[Host, Host, Host]:
    """Return a host that accepts TCP on one port only, and two others that accept nothing."""
    server, one, other = lan(["server", "one", "other"]).hosts
    for host, allowed in ((server, f"tcp dport {port} accept"), (one, ""), (other, "")):
        host.shell(f"printf '{_FIREWALL.format(allowed)}' | nft -f -")
    return server, one, other


def no_connections(lan: LanFactory, *closed: str) -> tuple[Host, Host]:
    """Return the hosts `one` and `other`, of which the `closed` ones accept datagrams, but no TCP connections."""
    network = lan(["one", "other"])
    for name in closed:
        network[name].shell(
            "nft 'table ip wall { chain own { type filter hook input priority 0; "
            "iif lo accept; tcp flags & (syn | ack) == syn drop; }; }'"
        )
    one, other = network.hosts
    return one, other
