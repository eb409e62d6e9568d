"""One machine of the test LAN."""

from __future__ import annotations

import asyncio
import os
import socket
import subprocess
from collections.abc import Mapping, Sequence
from contextlib import AbstractContextManager
from ipaddress import IPv4Interface
from pathlib import Path
from typing import TYPE_CHECKING

from .forking import can_fork
from .holder import Holder
from .isolation import inside
from .link import Direction, Link, settle
from .program import Completed, Program, ProgramFailed

if TYPE_CHECKING:
    from .network import Lan

__all__ = ["Host", "environment"]

_ROOT = Path(__file__).parents[2]


def environment(extra: Mapping[str, str] | None = None) -> dict[str, str]:
    """Return a program's environment: the caller's, with `covey` importable from the sources."""
    paths = [str(_ROOT / "src"), *os.environ.get("PYTHONPATH", "").split(os.pathsep)]
    return {**os.environ, "PYTHONPATH": os.pathsep.join(filter(None, paths)), **(extra or {})}


class Host:
    """A host: its own interfaces, host name, `/etc/hosts` and `/run`; files are otherwise the machine's.

    It has a loopback interface, `eth0` with the address below and an IPv6 link-local one, and a default route
    (which serves multicast and 255.255.255.255 too). The names of all hosts of the LAN resolve.
    """

    interface = "eth0"

    def __init__(self, lan: Lan, name: str, address: IPv4Interface) -> None:
        self.name = name
        self.holder = Holder()
        self.links: dict[str, Link] = {}
        self._lan = lan
        self._address = address
        self._programs: list[Program] = []
        self._popens: list[subprocess.Popen[str]] = []

    def __repr__(self) -> str:
        return f"<Host {self.name} {self._address}>"

    @property
    def address(self) -> str:
        """The IPv4 address of `eth0`, as text."""
        return str(self._address.ip)

    @property
    def network_address(self) -> IPv4Interface:
        """The IPv4 address of `eth0` with its prefix."""
        return self._address

    @property
    def link_local(self) -> str:
        """The IPv6 link-local address of `eth0`, without the zone."""
        printed = self.shell("ip -6 -brief addr show dev eth0 scope link")
        return printed.split()[2].split("/")[0]

    # Programs

    def command(self, argv: Sequence[str], cwd: str | Path | None = None) -> list[str]:
        """Return the command line that runs `argv` on this host, for callers that start it themselves.

        Each command of the prefix execs the next, so the process ID is the program's own; the program dies
        with the thread that started it.
        """
        directory = str(cwd or os.getcwd())
        # Without `--root`, entering a mount namespace would leave the chroot that the tests may run in.
        enter = ["nsenter", f"--target={self.holder.pid}", "--net", "--mount", "--uts", "--root"]
        return [*enter, f"--wdns={directory}", "--", "setpriv", "--pdeathsig=KILL", "--", *argv]

    async def start(
        self,
        argv: Sequence[str],
        *,
        env: Mapping[str, str] | None = None,
        cwd: str | Path | None = None,
    ) -> Program:
        """Start a program; it is killed when the LAN closes. `env` adds to the caller's variables.

        A Python program finds covey already imported, unless an option such as `-B` needs a new interpreter.
        """
        if can_fork(argv, env or {}):
            program = await Program.fork(
                self.holder.pid, argv, environment(env), os.path.join(os.getcwd(), cwd or "")
            )
        else:
            program = await Program.start(self.command([], cwd), argv, environment(env))
        self._programs.append(program)
        return program

    async def run(
        self,
        argv: Sequence[str],
        *,
        timeout: float = 60,
        check: bool = True,
        input: str = "",
        env: Mapping[str, str] | None = None,
        cwd: str | Path | None = None,
    ) -> Completed:
        """Run a program to completion.

        Raises:
            TimeoutError: it was still running after `timeout` seconds, and was killed.
            ProgramFailed: with `check`, its status was not zero.
        """
        program = await self.start(argv, env=env, cwd=cwd)
        try:
            result = await program.finish(timeout, input)
        finally:
            self._programs.remove(program)
            await program.close()
        if check and result.status != 0:
            raise ProgramFailed(f"{' '.join(argv)}: status {result.status}\n{result.output}{result.errors}")
        return result

    def run_sync(self, argv: Sequence[str], *, timeout: float = 60) -> Completed:
        """Run a program to completion from synchronous code, without checking its status."""
        done = subprocess.run(
            self.command(argv), capture_output=True, text=True, timeout=timeout, env=environment()
        )
        return Completed(done.returncode, done.stdout, done.stderr)

    def popen(self, argv: Sequence[str]) -> subprocess.Popen[str]:
        """Start a program from synchronous code, with text pipes; it is killed when the LAN closes."""
        pipe = subprocess.PIPE
        process = subprocess.Popen(
            self.command(argv), stdin=pipe, stdout=pipe, stderr=pipe, text=True, env=environment()
        )
        self._popens.append(process)
        return process

    def shell(self, script: str) -> str:
        """Run setup commands in a shell, and return their output.

        Raises:
            LanError: a command failed.
        """
        return self.holder.run(script)

    def socket(
        self, family: int = socket.AF_INET, kind: int = socket.SOCK_STREAM, protocol: int = 0
    ) -> socket.socket:
        """Return a socket on this host, for use in the test process."""
        with self.inside():
            return socket.socket(family, kind, protocol)

    def inside(self) -> AbstractContextManager[None]:
        """Return a context in which this thread creates its sockets on this host. Do not `await` inside it."""
        return inside(self.holder.pid)

    # Faults

    def cut(self, *, carrier: bool = False, interface: str = "eth0") -> None:
        """Cut the cable in both directions until `heal`; with `carrier`, the host also loses the carrier."""
        link = self.links[interface]
        if carrier:
            self._lan.switch.run(f"ip link set {link.port} down")
        else:
            link.lose(self._lan.switch, "both", "", "")

    async def interrupt(self, seconds: float, *, interface: str = "eth0") -> None:
        """Cut the cable silently for a time. The kernel ends the outage, so a busy machine does not prolong it."""
        self.links[interface].lose_for(self._lan.switch, seconds)
        await asyncio.sleep(seconds)

    def heal(self, *, interface: str = "eth0") -> None:
        """Undo `cut`, `drop` and `drop_every`, but not a delay."""
        link = self.links[interface]
        link.rules.clear()
        link.apply_rules(self._lan.switch)
        self._lan.switch.run(f"ip link set {link.port} up")
        settle(self._lan.switch, link)

    def drop(
        self, percent: float, *, match: str = "", direction: Direction = "both", interface: str = "eth0"
    ) -> None:
        """Drop frames at random, in addition to earlier rules, until `heal`.

        Args:
            percent: 0 to 100, a fraction allowed.
            match: which frames, as an nftables expression: `udp dport 5670`, `ip protocol udp`.
            direction: of the frames as the host sees it; "both" drops independently in each direction.
            interface: the host's interface.
        """
        self.links[interface].lose_share(self._lan.switch, direction, match, percent)

    def drop_every(
        self, nth: int, *, match: str = "", direction: Direction = "both", interface: str = "eth0"
    ) -> None:
        """Drop every nth matching frame, deterministically, until `heal`."""
        self.links[interface].lose_every(self._lan.switch, direction, match, nth)

    def delay(self, ms: float, *, interface: str = "eth0") -> None:
        """Delay every frame by `ms` milliseconds in each direction; 0 removes the delay."""
        self.links[interface].set_delay(self._lan.switch, ms / 1000)

    # Interfaces

    def add_interface(self, name: str, address: str, *, network: str = "br0") -> None:
        """Add an interface, attached to the LAN's bridge or to another one that is created if necessary.

        Args:
            name: of the new interface, `eth1`.
            address: with prefix, `10.78.0.1/24`.
            network: `br0` is the LAN; any other name is a separate bridge.
        """
        self._lan.plug(self, name, network)
        self.configure(name, IPv4Interface(address))

    def remove_interface(self, name: str) -> None:
        """Remove an interface."""
        link = self.links.pop(name)
        link.close()
        self._lan.switch.run(f"ip link del {link.port}")

    def replug(self) -> None:
        """Remove the main interface and add it again, like a USB adapter: only its index changes.

        It has its MAC address from the start. Neighbours would cache a temporary one, and keep it for half a minute.
        """
        mac = self.shell(f"cat /sys/class/net/{self.interface}/address").strip()
        bridge = self.links[self.interface].bridge
        self.remove_interface(self.interface)
        self._lan.plug(self, self.interface, bridge, mac)
        self.configure(self.interface, self.network_address)

    def replace_interface(self, old: str, new: str, address: str) -> None:
        """Replace an interface with another on the same bridge. It is created first, to keep the outage short."""
        self._lan.plug(self, new, self.links[old].bridge)
        self.remove_interface(old)
        self.configure(new, IPv4Interface(address))

    def pretend_wireless(self, interface: str = "eth0") -> None:
        """Make an interface look like Wi-Fi to the programs of this host, though not `inside`."""
        self.shell(f"mount -t tmpfs net /sys/class/net\nmkdir -p /sys/class/net/{interface}/phy80211")

    def change_address(self, address: str, *, interface: str = "eth0") -> None:
        """Replace an interface's IPv4 addresses with one new address, such as `10.77.0.9/24`."""
        self._assign(interface, IPv4Interface(address), f"addr flush dev {interface}")
        self._lan.publish_names()

    def configure(self, interface: str, address: IPv4Interface) -> None:
        """Give an interface an address and bring it up; `eth0` carries the default route."""
        self._assign(interface, address)
        settle(self._lan.switch, self.links[interface])

    def boot(self) -> None:
        """Bring up the loopback interface and `eth0`, without waiting for the bridge."""
        self._assign(self.interface, self._address, "link set lo up")

    def _assign(self, interface: str, address: IPv4Interface, *first: str) -> None:
        """Run all steps in one `ip` process, so that a busy machine does not turn them into an outage."""
        commands = [*first, f"addr add {address} broadcast + dev {interface}", f"link set {interface} up"]
        if interface == self.interface:
            commands.append(f"route replace default dev {interface}")
            self._address = address
        self.shell("ip -4 -batch - <<'STEPS'\n" + "\n".join(commands) + "\nSTEPS")

    # Teardown

    async def stop_programs(self) -> None:
        """Kill all programs that were started here."""
        while self._programs:
            await self._programs.pop().close()

    def close(self) -> None:
        """Kill all processes and remove the host."""
        for process in self._popens:
            process.kill()
            process.communicate()
        for link in self.links.values():
            link.close()
        for pid in self.holder.processes():
            _kill(pid)
        self.holder.close()


def _kill(pid: int) -> None:
    try:
        os.kill(pid, 9)
    except ProcessLookupError:
        return
