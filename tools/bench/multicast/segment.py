"""A virtual Ethernet segment with hosts, made of network namespaces and separate from the machine's own interfaces."""

import os
import shutil
import subprocess
from collections.abc import Sequence
from contextlib import suppress
from typing import Self

from covey.errors import CoveyError

PROGRAMS = ("bridge", "ip", "nft", "nsenter", "setpriv", "unshare")
SYSTEM_PATH = ":/usr/local/sbin:/usr/sbin:/sbin"
"""Where some distributions install these programs; often only root has them in its PATH."""
REQUIREMENTS = (
    "it creates a virtual network, which needs root or user namespaces, and iproute2, nftables and util-linux"
)
LOSS_RESOLUTION = 1_000_000
END_MARKER = "--end-of-script--"


class NamespaceError(CoveyError):
    """This machine does not permit virtual networks, or lacks the required tools."""


class Shell:
    """A shell in new namespaces, which disappear when the shell or this process exits.

    Args:
        argv: the command that creates the namespaces and runs `sh`.
    """

    def __init__(self, argv: Sequence[str]) -> None:
        pipe = subprocess.PIPE
        self._process = subprocess.Popen(
            argv, stdin=pipe, stdout=pipe, stderr=subprocess.STDOUT, text=True, start_new_session=True
        )
        self.pid = self._process.pid

    def run(self, script: str) -> str:
        """Run shell commands, stopping at the first failure; return their output.

        Raises:
            NamespaceError: a command failed; the message is its output.
        """
        self.send(script)
        return self.collect()

    def send(self, script: str) -> None:
        """Start a script without waiting; each call must be paired with a later `collect`."""
        assert self._process.stdin is not None
        with suppress(BrokenPipeError):
            self._process.stdin.write(f'( set -e\n{script}\n) </dev/null\necho "{END_MARKER} $?"\n')
            self._process.stdin.flush()

    def collect(self) -> str:
        """Wait for the oldest script that was sent; return its output.

        Raises:
            NamespaceError: a command failed, or the shell is gone.
        """
        assert self._process.stdout is not None
        printed: list[str] = []
        for line in self._process.stdout:
            if line.startswith(END_MARKER):
                if line.split()[-1] != "0":
                    break
                return "".join(printed)
            printed.append(line)
        raise NamespaceError(" ".join("".join(printed).split()) or "the namespace's shell exited")

    def close(self) -> None:
        """Terminate the shell, which removes the namespaces."""
        self._process.kill()
        self._process.wait()
        for stream in (self._process.stdin, self._process.stdout):
            with suppress(BrokenPipeError):
                if stream is not None:
                    stream.close()


class Segment:
    """Hosts with addresses 10.79.0.1 and up on `eth0`, MTU 1500, on one bridge in a separate namespace.

    Raises:
        NamespaceError: on entering, if this machine does not permit virtual networks.
    """

    def __init__(self, hosts: int) -> None:
        self._count = hosts
        self._enter_user: list[str] = []
        self._switch: Shell | None = None
        self._hosts: list[Shell] = []

    def __enter__(self) -> Self:
        os.environ["PATH"] = os.environ.get("PATH", "/usr/bin:/bin") + SYSTEM_PATH
        if missing := [program for program in PROGRAMS if shutil.which(program) is None]:
            raise NamespaceError(f"bench multicast: {', '.join(missing)} not found; {REQUIREMENTS}")
        try:
            self._build()
        except NamespaceError as error:
            self.close()
            raise NamespaceError(f"bench multicast: {error}; {REQUIREMENTS}") from error
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _build(self) -> None:
        user = [] if _may_unshare() else ["--user", "--map-root-user"]
        switch = Shell(["unshare", *user, "--net", "sh"])
        self._switch = switch
        switch.run("ip link add br0 type bridge mcast_snooping 0\nip link set br0 up")
        if user:
            self._enter_user = [f"--target={switch.pid}", "--user", "--preserve-credentials"]
        for number in range(1, self._count + 1):
            enter = ["nsenter", *self._enter_user, "--"] if user else []
            host = Shell([*enter, "unshare", "--net", "sh"])
            self._hosts.append(host)
            host.run("ip link set lo up")
            switch.run(
                f"ip link add p{number} type veth peer name eth0 netns {host.pid}\n"
                f"ip link set p{number} master br0 up"
            )
            host.run(
                f"ip addr add {self.address(number)}/24 dev eth0\nip link set eth0 up\n"
                "ip route add default dev eth0"
            )
        for number in range(1, self._count + 1):
            switch.run(
                f"for _ in $(seq 500); do bridge link show dev p{number} | grep -q 'state forwarding' && exit 0\n"
                "sleep 0.01; done; echo a bridge port did not come up; exit 1"
            )

    def address(self, number: int) -> str:
        """Return the address of a host, counted from 1."""
        block, host = divmod(number, 250)
        return f"10.79.{block}.{host}"

    def command(self, number: int, argv: list[str]) -> list[str]:
        """Return the command line that runs a program on a host, without an extra process."""
        user = ["--user", "--preserve-credentials"] if self._enter_user else []
        enter = ["nsenter", f"--target={self._hosts[number - 1].pid}", *user, "--net", "--"]
        return [*enter, "setpriv", "--pdeathsig=KILL", "--", *argv]

    def set_loss(self, percent: float) -> None:
        """Drop a percentage of the frames to and from each host except the first, independently.

        Segmentation offload is disabled while there is loss, because the datagrams of one large segment would
        otherwise be lost together.
        """
        assert self._switch is not None
        segments = 65535 if percent == 0 else 1
        for host in self._hosts:
            host.run(f"ip link set dev eth0 gso_max_segs {segments}")
        script = ["table netdev bench", "delete table netdev bench"]
        if percent:
            chance = f"numgen random mod {LOSS_RESOLUTION} < {round(percent * LOSS_RESOLUTION / 100)} "
            drop = f"{chance if percent < 100 else ''}drop"
            script.append("table netdev bench {")
            for number in range(2, self._count + 1):
                for hook in ("ingress", "egress"):
                    chain = f'type filter hook {hook} device "p{number}" priority 0; {drop}'
                    script.append(f"chain {hook}{number} {{ {chain}; }}")
            script.append("}")
        self._switch.run("nft -f - <<'RULES'\n" + "\n".join(script) + "\nRULES")

    def close(self) -> None:
        """Remove the network."""
        while self._hosts:
            self._hosts.pop().close()
        if self._switch is not None:
            self._switch.close()
            self._switch = None


def _may_unshare() -> bool:
    """Whether this user may create network namespaces."""
    with suppress(OSError):
        attempt = ["unshare", "--net", "true"]
        return subprocess.run(attempt, capture_output=True, check=False).returncode == 0
    return False
