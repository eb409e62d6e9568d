"""A link from a host's interface to a bridge port, with fault injection."""

import json
import subprocess
import sys
import time
from dataclasses import dataclass, field
from pathlib import Path
from typing import Literal

from .holder import Holder, LanError
from .packets import packet_socket

__all__ = ["Direction", "Link", "settle"]

Direction = Literal["sent", "received", "both"]
"""Seen from the host. A frame dropped on sending is lost for everyone; receivers drop frames independently."""

_FORWARDER = Path(__file__).with_name("delay.py")
_SAMPLES = 1_000_000
_OFFLOAD_HEADER = 15
_QUEUE = 16 << 20


@dataclass(slots=True)
class Link:
    """A bridge port, its drop rules, and the program that delays its frames."""

    port: str
    """Name of the link's interface in the bridges' namespace."""
    bridge: str
    rules: list[tuple[Direction, str]] = field(default_factory=list)
    """nftables statements that end in `drop`, and their direction."""
    forwarder: subprocess.Popen[bytes] | None = None

    @property
    def bridge_side(self) -> str:
        """The interface that is attached to the bridge: the port itself, or the far side of the delay."""
        return f"{self.port}.b" if self.forwarder else self.port

    @property
    def _name(self) -> str:
        return self.port.replace("-", "_").replace(".", "_")

    def lose(self, switch: Holder, direction: Direction, match: str, chance: str) -> None:
        """Drop frames that satisfy the nftables expressions `match` (empty for all) and `chance`."""
        self.rules.append((direction, f"{match} {chance} drop"))
        self.apply_rules(switch)

    def lose_share(self, switch: Holder, direction: Direction, match: str, percent: float) -> None:
        """Drop a random fraction of the matching frames."""
        share = f"numgen random mod {_SAMPLES} < {round(percent * _SAMPLES / 100)}"
        self.lose(switch, direction, match, "" if percent >= 100 else share)

    def lose_every(self, switch: Holder, direction: Direction, match: str, nth: int) -> None:
        """Drop every nth matching frame, starting with the nth."""
        self.lose(switch, direction, match, f"numgen inc mod {nth} == {nth - 1}")

    def lose_for(self, switch: Holder, seconds: float) -> None:
        """Drop all frames until the kernel expires the only element of a set, which every frame matches."""
        element = f"0 timeout {round(seconds * 1000)}ms"
        script = [f"table netdev outage_{self._name} {{"]
        script.append(f"set marks {{ type mark; flags timeout; elements = {{ {element} }}; }}")
        for hook in ("ingress", "egress"):
            chain = f'type filter hook {hook} device "{self.bridge_side}" priority 0; meta mark @marks drop;'
            script.append(f"chain on_{hook} {{ {chain} }}")
        switch.run("nft -f - <<'RULES'\n" + "\n".join(script) + "\n}\nRULES")

    def apply_rules(self, switch: Holder) -> None:
        """Apply `rules` to the kernel."""
        table = f"netdev {self._name}"
        script = [f"table {table}", f"delete table {table}"]
        if self.rules:
            script.append(f"table {table} {{")
            for name, hook in (("sent", "ingress"), ("received", "egress")):
                chosen = [rule for direction, rule in self.rules if direction in (name, "both")]
                script += [f"chain {name} {{"]
                script += [f'type filter hook {hook} device "{self.bridge_side}" priority 0', *chosen, "}"]
            script.append("}")
        switch.run("nft -f - <<'RULES'\n" + "\n".join(script) + "\nRULES")

    def set_delay(self, switch: Holder, seconds: float) -> None:
        """Delay frames by `seconds` in each direction; zero removes the delay."""
        self.close()
        behind = f"{self.port}.b"
        switch.run(f"ip link del {behind} 2>/dev/null || true")
        if seconds == 0:
            switch.run(f"ip link set {self.port} master {self.bridge}")
        else:
            front = f"{self.port}.a"
            switch.run(
                f"ip link set {self.port} nomaster\n"
                f"ip link add {front} type veth peer name {behind}\n"
                f"ip link set {behind} master {self.bridge} up\n"
                f"ip link set {front} up"
            )
            with (
                packet_socket(switch.pid, self.port, _QUEUE, _OFFLOAD_HEADER) as outer,
                packet_socket(switch.pid, front, _QUEUE, _OFFLOAD_HEADER) as inner,
            ):
                numbers = (outer.fileno(), inner.fileno())
                command = [sys.executable, "-IS", str(_FORWARDER), *map(str, numbers), str(seconds)]
                self.forwarder = subprocess.Popen(command, pass_fds=numbers)
        settle(switch, self)
        self.apply_rules(switch)

    def close(self) -> None:
        """Stop delaying."""
        if self.forwarder is not None:
            self.forwarder.kill()
            self.forwarder.wait()
            self.forwarder = None


def settle(switch: Holder, *links: Link) -> None:
    """Wait until the bridges forward: a new link drops frames for a few milliseconds.

    Raises:
        LanError: they do not within a few seconds.
    """
    waiting = {link.bridge_side for link in links}
    for _ in range(500):
        ports = json.loads(switch.run("bridge -json link show"))
        waiting -= {port["ifname"] for port in ports if port.get("state") == "forwarding"}
        if not waiting:
            return
        time.sleep(0.02)
    raise LanError(f"these ports do not come up: {', '.join(sorted(waiting))}")
