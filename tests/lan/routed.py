"""Hosts on separate links, with a router between them."""

import struct
from ipaddress import IPv4Address

from tests.conftest import LanFactory

from .host import Host

__all__ = ["connections_to", "pods", "two_lans"]

_ESTABLISHED = "01"


def two_lans(lan: LanFactory) -> tuple[Host, Host, Host]:
    """Return a host on the first link, the router (also at 10.78.0.1), and a host on the second link (10.78.0.2)."""
    left, router, right = lan(["left", "router", "right"]).hosts
    router.add_interface("eth1", "10.78.0.1/24", network="br1")
    router.shell("echo 1 > /proc/sys/net/ipv4/ip_forward")
    right.remove_interface("eth0")
    right.add_interface("eth0", "10.78.0.2/24", network="br1")
    right.shell("ip route replace default via 10.78.0.1")
    left.shell(f"ip route replace default via {router.address}")
    return left, router, right


def pods(lan: LanFactory, count: int, name: str, *, ipv6: bool) -> list[Host]:
    """Return hosts with separate networks, like pods. One name resolves to all of their addresses.

    They have only IPv6, or IPv4 addresses with a 32-bit prefix, as on GCP and with Calico.
    """
    router, *hosts = lan(["router", *(f"pod{number}" for number in range(1, count + 1))]).hosts
    router.shell("echo 1 > /proc/sys/net/ipv4/ip_forward; echo 1 > /proc/sys/net/ipv6/conf/all/forwarding")
    addresses = []
    for number, host in enumerate(hosts, 1):
        link = f"eth{number}"
        address = f"fd00:{number}::2" if ipv6 else f"10.244.{number}.2"
        host.remove_interface("eth0")
        router.add_interface(link, f"10.99.{number}.1/24", network=f"br{number}")
        host.add_interface("eth0", f"10.99.{number}.2/24", network=f"br{number}")
        host.shell("ip -4 addr flush dev eth0")
        if ipv6:
            router.shell(f"ip addr add fd00:{number}::1/64 dev {link} nodad")
            host.shell(
                f"ip addr add {address}/64 dev eth0 nodad; ip -6 route add default via fd00:{number}::1"
            )
        else:
            router.shell(
                f"ip route add {address}/32 dev {link}; echo 1 > /proc/sys/net/ipv4/conf/{link}/proxy_arp"
            )
            host.shell(f"ip addr add {address}/32 dev eth0; ip route add 169.254.1.1 dev eth0 scope link")
            host.shell("ip route replace default via 169.254.1.1")
        addresses.append(address)
    lines = "".join(f"{address} {name}\\n" for address in addresses)
    router.shell(f"printf '127.0.0.1 localhost\\n{lines}' > /etc/hosts")
    return hosts


def connections_to(address: str, host: Host) -> int:
    """Return the number of established TCP connections from one host to another."""
    lines = [line.split() for line in host.shell("cat /proc/net/tcp").splitlines()[1:]]
    raw = f"{struct.unpack('=I', IPv4Address(address).packed)[0]:08X}"
    return sum(line[3] == _ESTABLISHED and line[2].startswith(raw) for line in lines)
