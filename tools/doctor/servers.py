"""Checks the seeds, gossip hubs and etcd servers that the user configured."""

import asyncio
from collections.abc import Sequence
from urllib.parse import urlsplit

from covey.discovery.etcd.gateway import EtcdStore, Gateway, NotPermitted, StoreFull
from covey.discovery.etcd.wire import (
    PREFIX,
    RANGE,
    TXN,
    decode_page,
    dry_run_request,
    end_of_prefix,
    range_request,
)
from covey.discovery.gossip.hubs import ECHO, MAX_ECHO, PROCESS
from covey.discovery.gossip.wire import ControlMessage, encode
from covey.discovery.seeds import seed_endpoint
from covey.endpoint import TcpAddress, parse_tcp
from covey.errors import AuthenticationFailed, CoveyError, OptionError, PeerRefused, ResourceError
from covey.mesh.config import require_etcd_client
from covey.messaging import Dealer
from covey.messaging.events import HandshakeSucceeded
from covey.system.tls import probing_context
from covey.util import timers

from .connections import TIMEOUT, try_tcp
from .facts import Finding, fault, ok
from .probe_host import look_up

_FAILURES = {
    "silent": "does not respond",
    "unreachable": "is unreachable",
    "barred": "is blocked by this machine's firewall or routes",
}
"""How to describe the other results of `try_tcp` than "connected" and "refused"."""


async def check_hubs(addresses: Sequence[str]) -> list[Finding]:
    """Connect to each seed and gossip hub; return the findings.

    Raises:
        EndpointError: an address is invalid.
    """
    found = await asyncio.gather(*(_check_hub(seed_endpoint(place)) for place in addresses))
    return [finding for findings in found for finding in findings]


async def _check_hub(endpoint: str) -> list[Finding]:
    address = parse_tcp(endpoint, for_bind=False)
    host = await _find_open_port(address)
    if isinstance(host, Finding):
        return [host]
    endpoint = f"tcp://{TcpAddress(host, address.port)}"
    async with Dealer(linger=0) as dealer:
        events = dealer.events()
        await dealer.connect(endpoint)
        try:
            async with timers.timeout(TIMEOUT):
                hub = await anext(
                    event.peer async for event in events if isinstance(event, HandshakeSucceeded)
                )
        except TimeoutError:
            remedy = "another program uses that port, or the seed is stopped"
            return [fault("seed", f"the program at {address} does not answer as a seed", remedy)]
    findings = [ok("seed", f"the seed or hub at {address} answers")]
    if PROCESS in hub.metadata:
        findings += await _check_packet_size(endpoint, address)
    return findings


async def _find_open_port(address: TcpAddress) -> str | Finding:
    """Return the first of a seed's addresses that accepts a connection, since nodes need only one; or the fault."""
    hosts = await look_up(address.host)
    if not hosts:
        text = f"the seed or hub {address.host} is neither an address nor a name that resolves"
        return fault("seed", text, "check the name, /etc/hosts and the resolver; try its address")
    outcomes = await asyncio.gather(*(try_tcp(host, address.port) for host in hosts))
    if "connected" in outcomes:
        return hosts[outcomes.index("connected")]
    if "refused" in outcomes:
        remedy = f"start a node there with --gossip-bind 'tcp://*:{address.port}'; without that option it is not a seed"
        return fault("seed", f"there is no seed or hub at {address}", remedy)
    remedy = f"covey doctor {address.host}; a firewall may drop TCP port {address.port}"
    return fault("seed", f"the seed or hub at {address} {_FAILURES[outcomes[0]]}", remedy)


async def _check_packet_size(endpoint: str, address: TcpAddress) -> list[Finding]:
    """Test whether full-size packets pass. Handshakes are small, so they succeed on a path that drops large ones."""
    large = ECHO.ljust(MAX_ECHO, b"\0")
    reply = await _exchange(endpoint, large)
    if reply is None and await _exchange(endpoint, encode(ControlMessage.PING)) is None:
        return []  # Small packets are lost, too, so their size is not the cause.
    reply = reply or await _exchange(endpoint, large)
    if reply is not None:
        return [ok("mtu", f"full-size packets pass to and from the seed at {address}")]
    text = (
        f"full-size packets are lost between this host and the seed at {address}, but small ones pass: members are "
        "found, but larger messages stall"
    )
    remedy = (
        "allow ICMP destination unreachable, clamp the TCP MSS at the router or tunnel, or lower the MTU here: "
        "ip link set DEV mtu 1280"
    )
    return [fault("mtu", text, remedy)]


async def _exchange(endpoint: str, frame: bytes) -> bytes | None:
    """Send a frame to a hub on a new connection; return its reply, or None if there is none in time."""
    async with Dealer(linger=0) as dealer:
        await dealer.connect(endpoint)
        try:
            async with timers.timeout(TIMEOUT):
                await dealer.send(frame)
                return bytes(await dealer.recv())
        except TimeoutError:
            return None


_USER = "COVEY_ETCD_USER and COVEY_ETCD_PASSWORD"
_PERMISSION_REMEDY = (
    "allow the user's role: etcdctl role grant-permission ROLE readwrite --prefix=true /covey/"
)
_QUOTA_REMEDY = (
    "free up space: etcdctl compact and defrag, or a larger --quota-backend-bytes; then etcdctl alarm disarm"
)


async def check_etcd(store: EtcdStore) -> list[Finding]:
    """Request our records from each etcd server; return a finding for each. Raises OptionError without aiohttp."""
    require_etcd_client()
    return list(await asyncio.gather(*(_check_etcd(store, url) for url in store.endpoints)))


async def _check_etcd(store: EtcdStore, url: str) -> Finding:
    prefix = PREFIX.encode()
    try:
        async with Gateway(store, url) as gateway:
            request = range_request(prefix, end_of_prefix(prefix), 100, 0)
            page = decode_page(await gateway.call(RANGE, request))
            await gateway.call(TXN, dry_run_request(prefix + b"doctor"))
    except AuthenticationFailed as error:
        remedy = f"check {_USER}" if store.user else f"it requires a user: set {_USER}"
        if isinstance(error, NotPermitted):
            remedy = _PERMISSION_REMEDY
        return fault("etcd", f"etcd at {url} denies access: {error}", remedy)
    except PeerRefused as error:
        remedy = _QUOTA_REMEDY if isinstance(error, StoreFull) else "check its log"
        return fault("etcd", f"etcd at {url} refuses to register nodes: {error.reason}", remedy)
    except OptionError as error:
        return fault("etcd", f"etcd at {url}: {error}", "check those files")
    except CoveyError as error:
        return fault("etcd", *await _explain_failure(url, error))
    count = len(page.entries)
    more = "+" if page.has_more else ""
    noun = "node" if count == 1 else "nodes"
    return ok("etcd", f"etcd at {url} answers; registered there: {count}{more} {noun}")


async def _explain_failure(url: str, error: CoveyError) -> tuple[str, str]:
    """Return why a server gave no valid answer, and the remedy."""
    parts = urlsplit(url)
    host = parts.hostname or ""
    port = parts.port or 0
    start = f"etcd at {url} cannot be reached: "
    addresses = await look_up(host)
    if not addresses:
        why = "the DNS server does not answer" if addresses is None else "the name does not resolve"
        return f"{start}{host}: {why}", "check the name, /etc/hosts and the resolver; try its address"
    outcome = await try_tcp(host, port)
    if outcome == "refused":
        remedy = (
            f"start etcd there; its --listen-client-urls must include a reachable address with port {port}"
        )
        return f"{start}nothing is listening on {host}:{port}", remedy
    if outcome != "connected":
        return (
            f"{start}{host}:{port} {_FAILURES[outcome]}",
            f"check cable, routes and firewalls for TCP port {port}",
        )
    is_tls = await _speaks_tls(host, port)
    expects_tls = parts.scheme != "http"
    if is_tls is not None and is_tls != expects_tls:
        protocol, scheme = ("TLS", "https") if is_tls else ("plain HTTP", "http")
        return f"{start}it uses {protocol}", f"use {scheme}://{host}:{port}"
    reason = error.reason if isinstance(error, ResourceError) else str(error)
    if "ALERT" in reason:
        remedy = "it requires a client certificate: set COVEY_ETCD_CERT and COVEY_ETCD_KEY"
    else:
        reason, _, remedy = reason.partition("; ")
    return (
        start + reason,
        remedy or "check its log: it is stopped or overloaded, or its cluster has no quorum",
    )


async def _speaks_tls(host: str, port: int) -> bool | None:
    """Try a TLS handshake without checking the certificate; None if there is no answer."""
    try:
        async with timers.timeout(TIMEOUT):
            _, writer = await asyncio.open_connection(host, port, ssl=probing_context())
    except TimeoutError:
        return None
    except OSError:
        return False
    writer.close()
    return True
