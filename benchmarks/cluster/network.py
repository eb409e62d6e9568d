"""The benchmark's network: one host for each node, on a shared link, behind a router or behind NAT."""

from collections.abc import Sequence
from ipaddress import ip_network
from pathlib import Path
from typing import NamedTuple

from tests.lan import Host, Lan

SUBNET = "10.77.0.0/16"
_NAT_SUBNET = "10.78.0.0/16"


class Traffic(NamedTuple):
    """The counters of one host's cable."""

    packets_sent: int
    packets_received: int
    bytes_sent: int
    bytes_received: int


class Network:
    """Configures a LAN whose last host is the router, and etcd's host.

    ARP entries are static, because all namespaces of a machine share a limit of 1024 dynamic ones.
    """

    def __init__(self, lan: Lan, *, is_routed: bool) -> None:
        self._switch = lan.switch
        *self.hosts, self.router = lan.hosts
        self._is_routed = is_routed
        entries = {host: _arp_entry(host) for host in lan.hosts}
        for host in lan.hosts:
            neighbours = [self.router] if is_routed and host is not self.router else lan.hosts
            host.shell(_batch("ip", [entries[other] for other in neighbours if other is not host]))
        if is_routed:
            self._route()

    def _route(self) -> None:
        """Give each host a /32 address, and let the bridge pass frames only to and from the router."""
        self.router.shell(
            "cd /proc/sys/net/ipv4; echo 1 > ip_forward; echo 0 | tee conf/*/send_redirects > /dev/null"
        )
        self._switch.run(_batch("bridge", [f"link set dev {_port(host)} isolated on" for host in self.hosts]))
        for host in self.hosts:
            commands = [
                f"address add {host.address}/32 dev eth0",
                f"address delete {host.network_address} dev eth0",
                f"route replace default via {self.router.address} dev eth0 onlink",
            ]
            host.shell(_batch("ip", commands))

    def translate(self, private: Sequence[Host]) -> None:
        """Put each of these routed hosts behind a NAT with a public address of its own."""
        addresses = ", ".join(host.address for host in private)
        public = ip_network(_NAT_SUBNET)
        mapping = ", ".join(f"{host.address} : {public[number]}" for number, host in enumerate(private, 1))
        rules = [
            f"ip route add blackhole {_NAT_SUBNET}",
            "nft -f - <<'RULES'",
            "table ip nat {",
            f"chain out {{ type nat hook postrouting priority srcnat; snat to ip saddr map {{ {mapping} }}; }}",
            f"chain in {{ type filter hook forward priority 0; ip daddr {{ {addresses} }} ct state new drop; }}",
            "}",
            "RULES",
        ]
        self.router.shell("\n".join(rules))

    def split(self, side: Sequence[Host]) -> None:
        """Drop all packets between these hosts and the others, until `heal`."""
        others = [host for host in self.hosts if host not in side]
        rules = []
        for sources, targets in ((side, others), (others, side)):
            if self._is_routed:
                source, target = (", ".join(host.address for host in hosts) for hosts in (sources, targets))
                rules.append(f"ip saddr {{ {source} }} ip daddr {{ {target} }} drop")
            else:
                source, target = (", ".join(map(_port, hosts)) for hosts in (sources, targets))
                rules.append(f"iifname {{ {source} }} oifname {{ {target} }} drop")
        chain = "\n".join(["type filter hook forward priority 0", *rules])
        self._switch.run(f"nft -f - <<'RULES'\ntable bridge split {{\nchain split {{\n{chain}\n}}\n}}\nRULES")

    def heal(self) -> None:
        """End a split."""
        self._switch.run("nft delete table bridge split")

    def traffic(self) -> dict[Host, Traffic]:
        """Return the counters of all hosts."""
        lines = Path(f"/proc/{self._switch.pid}/net/dev").read_text().splitlines()[2:]
        rows = {name.strip(): rest.split() for name, _, rest in (line.partition(":") for line in lines)}
        # The bridge's port receives what the host sends.
        return {host: Traffic(*(int(rows[_port(host)][at]) for at in (1, 9, 0, 8))) for host in self.hosts}


def _port(host: Host) -> str:
    return host.links["eth0"].port


def _arp_entry(host: Host) -> str:
    mac = host.shell("ip -brief link show eth0").split()[2]
    return f"neighbour replace {host.address} lladdr {mac} dev eth0 nud permanent"


def _batch(program: str, commands: Sequence[str]) -> str:
    return "\n".join([f"{program} -batch - <<'COMMANDS'", *commands, "COMMANDS"])
