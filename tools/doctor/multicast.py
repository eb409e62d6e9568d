"""Tests whether topic multicast arrives, and whether the switch floods it.

Two doctors each join a shared group and a private one, and send full-size datagrams to both. Those to the shared group
should arrive. Those to the private group reach the other host only if the switch floods, and only a packet socket can
see them there. The sender joins its private group because many switches flood just the groups that have no member.
"""

import asyncio
import random
import socket
import sys
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import Any, Final

from covey.errors import ProtocolError, ResourceError
from covey.mesh.topics.multicast.wire import PORT, group_of
from covey.system.datagrams import receive
from covey.system.interface_lookup import is_wireless
from covey.system.interface_record import Interface
from covey.transports.multicast.endpoint import MulticastEndpoint, group_endpoint
from covey.transports.multicast.group import GroupReceiver, GroupSender
from covey.transports.transport import StreamOptions

from .facts import MulticastFacts, ProbeResults
from .link_layer import multicast_sniffer, sniffed_groups
from .protocol import MAGIC

Request = Callable[[dict[str, Any]], Awaitable[dict[str, Any]]]

_COUNT: Final = 20
_INTERVAL: Final = 0.005
_SETTLE: Final = 0.3
"""Seconds for a switch to learn a membership, and for datagrams in flight to arrive."""
_MAX_LIFETIME: Final = 15.0
"""Seconds after which a responder leaves the groups if the other doctor has vanished."""


class MulticastProbe:
    """One host's part of the test.

    Args:
        interface: the interface on the link to the other host.
        numbers: the numbers of the shared group, this host's private group, and the other host's private group.

    Raises:
        ResourceError: a group cannot be joined.
    """

    def __init__(self, interface: Interface, numbers: Sequence[int]) -> None:
        shared_number, private_number, foreign_number = numbers
        shared = group_of(shared_number, interface.family)
        private = group_of(private_number, interface.family)
        self._foreign = group_of(foreign_number, interface.family)
        self._endpoints = [group_endpoint(interface, group, PORT) for group in (shared, private)]
        self._arrived = 0
        with ExitStack() as stack:
            for endpoint in self._endpoints:
                stack.enter_context(closing(GroupReceiver(endpoint, StreamOptions(), self._read)))
            self._sniffer = stack.enter_context(multicast_sniffer(interface, PORT))
            self.close = stack.pop_all().close

    def _read(self, sock: socket.socket) -> None:
        with suppress(OSError):
            data, segment, _ = receive(sock)
            if data.startswith(MAGIC):
                self._arrived += len(data) // (segment or len(data))

    async def send(self) -> None:
        """Send to both groups. A datagram that this host refuses to send counts as lost."""
        for endpoint in self._endpoints:
            with suppress(ResourceError):
                await _send_series(endpoint)

    def counts(self) -> tuple[int, int | None]:
        """Return how many datagrams arrived, and how many were flooded; None if this host cannot see those."""
        flooded = None if self._sniffer is None else sniffed_groups(self._sniffer)[self._foreign]
        return self._arrived, flooded


async def _send_series(endpoint: MulticastEndpoint) -> None:
    with closing(GroupSender(endpoint, StreamOptions(multicast_loop=False), lambda: None)) as sender:
        datagram = MAGIC.ljust(sender.max_datagram_size, b"\0")
        for _ in range(_COUNT):
            if not sender.is_blocked:
                sender.send(datagram, len(datagram))
            await asyncio.sleep(_INTERVAL)


class MulticastResponder:
    """Answers the requests `join`, `multicast` and `leave`, for one test at a time."""

    def __init__(self, interfaces: Sequence[Interface]) -> None:
        self._interfaces = interfaces
        self._probe: MulticastProbe | None = None
        self._expiry: asyncio.TimerHandle | None = None

    async def reply(self, request: dict[str, Any]) -> dict[str, Any]:
        """Return the reply. Raises ProtocolError if the request is invalid or cannot be served."""
        if request["do"] == "join":
            return self._join(request.get("address"), [int(number) for number in request.get("groups", ())])
        if self._probe is None:
            raise ProtocolError("doctor: no multicast test is running")
        if request["do"] == "multicast":
            await self._probe.send()
            return {}
        arrived, flooded = self._probe.counts()
        self.close()
        return {"arrived": arrived, "flooded": flooded}

    def close(self) -> None:
        """End the current test."""
        if self._probe is not None and self._expiry is not None:
            self._probe.close()
            self._expiry.cancel()
        self._probe = None

    def _join(self, address: object, numbers: list[int]) -> dict[str, Any]:
        self.close()
        interface = next((row for row in self._interfaces if row.address == address), None)
        if interface is None:
            raise ProtocolError("doctor: no interface in use has that address")
        try:
            self._probe = MulticastProbe(interface, numbers)
        except ResourceError as error:
            raise ProtocolError(f"doctor: {error}") from error
        self._expiry = asyncio.get_running_loop().call_later(_MAX_LIFETIME, self.close)
        return {"wireless": is_wireless(interface)}


async def examine_multicast(request: Request, interface: Interface, target: str) -> MulticastFacts:
    """Run the test with the doctor at the address `target`."""
    shared, ours, theirs = random.sample(range(1 << 16), 3)
    try:
        with closing(MulticastProbe(interface, (shared, ours, theirs))) as probe:
            address = target.partition("%")[0]
            joined = await request({"do": "join", "address": address, "groups": [shared, theirs, ours]})
            await asyncio.sleep(_SETTLE)
            await asyncio.gather(probe.send(), request({"do": "multicast"}))
            await asyncio.sleep(_SETTLE)
            remote_counts = await request({"do": "leave"})
            arrived, flooded = probe.counts()
    except (ProtocolError, ResourceError) as error:
        return MulticastFacts(error=str(error))
    seen = [int(count) for count in (flooded, remote_counts["flooded"]) if count is not None]
    return MulticastFacts(
        outbound=ProbeResults(_COUNT, min(int(remote_counts["arrived"]), _COUNT)),
        inbound=ProbeResults(_COUNT, min(arrived, _COUNT)),
        is_flooded=max(seen) > _COUNT // 2 if seen else None,
        is_wireless=bool(is_wireless(interface) or joined["wireless"]),
        max_receive_buffer=_max_receive_buffer(),
    )


def _max_receive_buffer() -> int:
    try:
        return int(Path("/proc/sys/net/core/rmem_max").read_text())
    except OSError, ValueError:
        return 0


@contextmanager
def unwanted_topics(interfaces: Sequence[Interface]) -> Iterator[Counter[str]]:
    """Count, by interface, the IPv4 topic datagrams that arrive for groups which this host has not joined.

    The counts are available after the context exits. Bridges are skipped, since their guests may have joined.
    """
    counts: Counter[str] = Counter()
    plain = {
        interface.name: interface for interface in interfaces if interface.family == 4 and not interface.ports
    }
    with ExitStack() as stack:
        sniffers = {
            name: stack.enter_context(multicast_sniffer(interface, PORT)) for name, interface in plain.items()
        }
        joined = _joined_groups()
        yield counts
        joined |= _joined_groups()
        for name, sniffer in sniffers.items():
            if sniffer is not None and joined:
                counts[name] = sum(n for group, n in sniffed_groups(sniffer).items() if group not in joined)


def _joined_groups() -> set[str]:
    """Return the IPv4 groups that this host has joined; none if the system does not report them."""
    try:
        lines = Path("/proc/net/igmp").read_text(encoding="ascii", errors="replace").splitlines()
    except OSError:
        return set()
    numbers = (int(line.split()[0], 16) for line in lines if line.startswith("\t"))
    return {socket.inet_ntoa(number.to_bytes(4, sys.byteorder)) for number in numbers}
