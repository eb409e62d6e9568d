"""The test LAN: a namespace with bridges, and the hosts attached to them."""

import os
import tempfile
from collections.abc import Sequence
from ipaddress import IPv4Interface, IPv4Network
from types import TracebackType
from typing import Self

from .capture import Capture
from .holder import Holder
from .host import Host
from .isolation import isolate
from .link import Link, settle

__all__ = ["Lan"]

_SWITCH = """
for scope in all default; do echo 1 > /proc/sys/net/ipv6/conf/$scope/disable_ipv6 || true; done
mount -t sysfs sysfs /sys || true
"""

_HOST = """
hostname {name}
mount --bind {names} /etc/hosts
mount -t tmpfs run /run
mount -t sysfs sysfs /sys || true
for scope in all default; do echo 0 > /proc/sys/net/ipv6/conf/$scope/accept_dad || true; done
"""


class Lan:
    """Hosts on one Ethernet, as a context manager (`with` or `async with`).

    The bridges live in their own namespace (`switch`), so LANs are isolated from each other and from the machine.
    The process that builds one leaves the machine's network first (`isolate`).

    Raises:
        LanUnavailable: on construction, where the machine allows no namespaces.
    """

    def __init__(self, hosts: int | Sequence[str] = 2, subnet: str = "10.77.0.0/24") -> None:
        """Prepare `hosts` (a count or a list of names) with consecutive addresses from `subnet`."""
        isolate()
        self._names = [f"h{n}" for n in range(1, hosts + 1)] if isinstance(hosts, int) else list(hosts)
        self._subnet = IPv4Network(subnet)
        self._bridges: set[str] = set()
        self._ports = 0
        self.hosts: list[Host] = []

    def __enter__(self) -> Self:
        try:
            self._build()
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    async def __aenter__(self) -> Self:
        return self.__enter__()

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.aclose()

    def __getitem__(self, name: str) -> Host:
        """Return the host of that name."""
        return next(host for host in self.hosts if host.name == name)

    def capture(self, network: str = "br0") -> Capture:
        """Return a context manager that captures every frame on a bridge."""
        return Capture(self.switch.pid, network)

    def plug(self, host: Host, interface: str, network: str, mac: str | None = None) -> None:
        """Connect a new interface of a host to a bridge, which is created if necessary."""
        self._change_links(self._add_link(host, interface, network, mac))

    def _add_link(self, host: Host, interface: str, network: str, mac: str | None = None) -> list[str]:
        """Record a link, and return the commands of `ip` that create it."""
        commands = []
        if network not in self._bridges:
            self._bridges.add(network)
            commands.append(f"link add {network} type bridge mcast_snooping 0")
            commands.append(f"link set {network} promisc on up")
        self._ports += 1
        port = f"p{self._ports}-{interface}"[:13]
        mac = mac or f"02:00:00:00:{self._ports >> 8:02x}:{self._ports & 255:02x}"
        commands.append(
            f"link add {port} type veth peer name {interface} address {mac} netns {host.holder.pid}"
        )
        commands.append(f"link set {port} master {network} up")
        host.links[interface] = Link(port, network)
        return commands

    def _change_links(self, commands: Sequence[str]) -> None:
        self.switch.run("ip -batch - <<'LINKS'\n" + "\n".join(commands) + "\nLINKS")

    async def aclose(self) -> None:
        """Stop all programs gracefully, then `close`."""
        for host in self.hosts:
            await host.stop_programs()
        self.close()

    def close(self) -> None:
        """Kill all processes on the hosts, and remove the network."""
        while self.hosts:
            self.hosts.pop().close()
        if hasattr(self, "switch"):
            self.switch.close()

    def publish_names(self) -> None:
        """Write the current address of every host to the shared hosts file."""
        self.hosts[0].shell(f"cat > /etc/hosts <<'NAMES'\n{self._names_file()}NAMES")

    def _build(self) -> None:
        # All hosts mount the same file, so they see later changes. The mounts keep it alive once it is unlinked.
        with tempfile.NamedTemporaryFile("w", prefix="covey-lan-names-") as names:
            os.fchmod(names.fileno(), 0o644)
            self.switch = Holder()
            self.switch.send(_SWITCH)
            for name, address in zip(self._names, self._subnet.hosts(), strict=False):
                host = Host(self, name, IPv4Interface(f"{address}/{self._subnet.prefixlen}"))
                self.hosts.append(host)
                host.holder.send(_HOST.format(name=name, names=names.name))
            for holder in (self.switch, *(host.holder for host in self.hosts)):
                holder.collect()
        # Starting processes is most of the cost of a LAN, so all links share one `ip` and one wait.
        self._change_links(
            [step for host in self.hosts for step in self._add_link(host, host.interface, "br0")]
        )
        for host in self.hosts:
            host.boot()
        settle(self.switch, *(host.links[host.interface] for host in self.hosts))
        self.publish_names()

    def _names_file(self) -> str:
        lines = [
            "127.0.0.1 localhost",
            "::1 localhost",
            *(f"{host.address} {host.name}" for host in self.hosts),
        ]
        return "".join(f"{line}\n" for line in lines)
