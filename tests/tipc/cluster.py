"""Clusters for use inside the test kernel: network namespaces that are TIPC nodes, joined by veth pairs."""

import asyncio
import contextlib
import ctypes
import itertools
import os
import select
import socket
import struct
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from types import TracebackType
from typing import Self

from tests.lan import Program
from tests.lan.host import environment

__all__ = ["Cluster", "Node", "node_address", "wait_until_nodes"]

CLONE_NEWNET = 0x40000000
LINK_SECONDS = 60.0
TOPOLOGY_SERVICE = (socket.TIPC_ADDR_NAME, 1, 1, 0)
TIPC_NODE_STATE = 0
FOREVER = 0xFFFFFFFF
PUBLISHED = 1

_numbers = itertools.count()


def node_address(number: int) -> str:
    """Return the IPv4 address of a cluster's first or second node, if it has one."""
    return f"10.77.0.{number}"


def run(*argv: str) -> str:
    """Run a system tool and return its output. On failure, its stderr becomes the error message."""
    done = subprocess.run(argv, capture_output=True, text=True, check=False)
    if done.returncode:
        raise RuntimeError(f"{' '.join(argv)}: {done.stdout}{done.stderr}")
    return done.stdout


def _set_namespace(descriptor: int) -> None:
    libc = ctypes.CDLL(None, use_errno=True)
    if libc.setns(descriptor, CLONE_NEWNET):
        raise OSError(ctypes.get_errno(), "setns")


@dataclass(slots=True, frozen=True)
class Node:
    """One network namespace that is a TIPC node."""

    name: str
    device: str

    def run(self, *argv: str) -> str:
        """Run a tool on this node."""
        with self.entered():
            return run(*argv)

    def spawn(self, argv: Sequence[str]) -> subprocess.Popen[str]:
        """Start a program on this node, with pipes for its input and output."""
        command = ["ip", "netns", "exec", self.name, *argv]
        return subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, bufsize=1)

    def spawn_python(self, source: str, *arguments: str) -> subprocess.Popen[str]:
        """Start a program that needs only the standard library on this node."""
        return self.spawn([sys.executable, "-S", "-u", "-c", source, *arguments])

    @contextlib.asynccontextmanager
    async def forked_python(self, *arguments: str) -> AsyncIterator[Program]:
        """Run Python on this node, and kill it at the end. It has covey imported, which takes seconds in the guest."""
        with self.spawn(["sh", "-c", "echo entered; read nothing"]) as holder:
            await asyncio.to_thread(holder.stdout.readline)
            program = await Program.fork(holder.pid, [sys.executable, *arguments], environment(), os.getcwd())
            try:
                yield program
            finally:
                await program.close()

    @contextlib.contextmanager
    def entered(self) -> Iterator[None]:
        """Create this thread's sockets on this node for the duration of the block."""
        home = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
        try:
            with open(f"/run/netns/{self.name}", "rb") as there:
                _set_namespace(there.fileno())
            try:
                yield
            finally:
                _set_namespace(home)
        finally:
            os.close(home)

    def impair(self, rule: str) -> None:
        """Apply a netem rule, such as `loss 5% delay 1ms`, to this node's outgoing traffic."""
        self.run("tc", "qdisc", "replace", "dev", self.device, "root", "netem", *rule.split())

    def heal(self) -> None:
        """Remove the netem rule."""
        with contextlib.suppress(RuntimeError):  # There may be none.
            self.run("tc", "qdisc", "del", "dev", self.device, "root")


class Cluster:
    """Two nodes with a bearer each, whose link is up; a context manager that removes them on exit.

    Unless given addresses, the nodes have no IP whatsoever: neither loopback nor IPv6's link-local addresses.

    Args:
        rule: netem rule for both directions, or empty.
        addresses: give the nodes loopback, IPv4 addresses (see `node_address`) and a route for multicast too.
        tolerance: link tolerance in milliseconds; 0 keeps the kernel's 1500.
        old_addresses: give the nodes TIPC addresses 1.1.1 and 1.1.2 rather than names.
    """

    def __init__(
        self, *, rule: str = "", addresses: bool = False, tolerance: int = 0, old_addresses: bool = False
    ) -> None:
        number = next(_numbers)
        self.nodes = tuple(Node(f"n{number}{side}", f"veth{number}{side}") for side in "ab")
        self._rule = rule
        self._addresses = addresses
        self._tolerance = tolerance
        self._old_addresses = old_addresses

    def __enter__(self) -> Self:
        self.wire()
        self.enable()
        return self

    def wire(self) -> None:
        """Create the namespaces and their cable, which needs no TIPC."""
        left, right = self.nodes
        for node in self.nodes:
            run("ip", "netns", "add", node.name)
        run("ip", "link", "add", left.device, "netns", left.name, "type", "veth",
            "peer", right.device, "netns", right.name)  # fmt: skip
        for node in self.nodes:
            if not self._addresses:
                node.run("ip", "link", "set", node.device, "addrgenmode", "none")
            node.run("ip", "link", "set", node.device, "up")
        if self._addresses:
            self.add_addresses()

    def add_addresses(self) -> None:
        """Give the nodes loopback, IPv4 addresses and a route for multicast."""
        for index, node in enumerate(self.nodes, 1):
            node.run("ip", "link", "set", "lo", "up")
            node.run("ip", "address", "add", f"{node_address(index)}/24", "dev", node.device)
            node.run("ip", "route", "add", "224.0.0.0/4", "dev", node.device)

    def enable(self) -> None:
        """Enable the bearers, and wait for the link."""
        left, right = self.nodes
        for index, node in enumerate(self.nodes, 1):
            if self._old_addresses:
                node.run("tipc", "node", "set", "address", f"1.1.{index}")
            else:
                node.run("tipc", "node", "set", "identity", node.name)
            node.run("tipc", "bearer", "enable", "media", "eth", "device", node.device)
        wait_until_nodes(left, 2)
        wait_until_nodes(right, 2)
        for node in self.nodes:
            if self._tolerance:
                node.run("tipc", "link", "set", "tolerance", str(self._tolerance), "link", self.link(node))
            if self._rule:
                node.impair(self._rule)

    def link(self, node: Node) -> str:
        """Return the name of the link to the other node, as `node` calls it."""
        names = [line.rpartition(":")[0] for line in node.run("tipc", "link", "list").splitlines()]
        return next(name for name in names if name != "broadcast-link")

    def cut(self) -> None:
        """Drop every frame in both directions; the devices stay up, so only link supervision notices."""
        for node in self.nodes:
            node.impair("loss 100%")

    def restore(self) -> None:
        """Undo `cut`."""
        for node in self.nodes:
            if self._rule:
                node.impair(self._rule)
            else:
                node.heal()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        for node in self.nodes:
            if Path(f"/run/netns/{node.name}").exists():
                subprocess.run(["ip", "netns", "delete", node.name], check=False)


def wait_until_nodes(node: Node, count: int, *, exactly: bool = False) -> None:
    """Wait until the topology service of `node` reports `count` nodes up (itself included), or more."""
    with node.entered():
        watch = socket.socket(socket.AF_TIPC, socket.SOCK_SEQPACKET)
    with watch:
        watch.connect(TOPOLOGY_SERVICE)
        watch.send(struct.pack("=5I8s", TIPC_NODE_STATE, 0, FOREVER, FOREVER, 1, b""))
        deadline = time.monotonic() + LINK_SECONDS
        up: set[int] = set()
        while len(up) != count if exactly else len(up) < count:
            if not select.select([watch], [], [], max(0.0, deadline - time.monotonic()))[0]:
                raise TimeoutError(f"{node.name} sees {len(up)} nodes, not {count}")
            kind, lower = struct.unpack_from("=2I", watch.recv(64))
            (up.add if kind == PUBLISHED else up.discard)(lower)
