"""Checks that programs on this machine resolve names from the agent's DNS server, and says how to set that up."""

from __future__ import annotations

import asyncio
import sys
from contextlib import suppress
from pathlib import Path

from covey.endpoint import TcpAddress
from covey.tools.catalog.domain import SELF

from .facts import Finding, fault, note, ok, warning
from .probe_host import look_up

_CHECK = "dns"
_TIMEOUT = 3.0
_RESOLVED_STUB = "127.0.0.53"
_LOOPBACKS = {"*": "127.0.0.1", "0.0.0.0": "127.0.0.1", "::": "::1"}


async def check_resolver(server: TcpAddress, domain: str, *, is_expected: bool) -> list[Finding]:
    """Query the agent directly, and then through the system's resolver.

    Args:
        is_expected: whether the user named the server. If not, its absence is not a fault.
    """
    server = TcpAddress(_LOOPBACKS.get(server.host, server.host), server.port)
    name = f"{SELF}.{domain}"
    lines = resolver_lines(await asyncio.to_thread(_resolv_conf), server, domain)
    try:
        code, addresses = await _ask(server, name)
    except ModuleNotFoundError:
        return [note(_CHECK, "DNS was not checked", "pip install 'covey[agent]'")]
    except OSError:
        absent = f"no agent answers DNS at {server}"
        if not is_expected:
            return [
                note(_CHECK, absent, "if you use `covey agent --dns PORT`, run `covey doctor --dns PORT`")
            ]
        return [fault(_CHECK, absent, f"start `covey agent --dns {server.port}`; then {lines}")]
    if not addresses:
        remedy = "use the agent's --mesh and --dns-domain here; if it has just started, try again"
        return [warning(_CHECK, f"the DNS server at {server} answers {code} for {domain}", remedy)]
    answers = ok(_CHECK, f"the agent answers DNS for {domain} at {server}")
    if addresses & set(await look_up(name) or ()):
        return [answers, ok(_CHECK, f"programs on this machine resolve names in {domain}")]
    return [answers, warning(_CHECK, f"programs on this machine cannot resolve names in {domain}", lines)]


def resolver_lines(resolv_conf: str, server: TcpAddress, domain: str, system: str = sys.platform) -> str:
    """Return how to make this machine's resolver send the queries for a domain to a server."""
    host, port = server.host, server.port
    if system == "darwin":
        return f"write the lines `nameserver {host}` and `port {port}` to /etc/resolver/{domain}"
    if system == "win32":
        rule = f"run `Add-DnsClientNrptRule -Namespace .{domain} -NameServers {host}` as administrator"
        return rule if port == 53 else f"Windows queries only port 53: give the agent `--dns 53`, and {rule}"
    words = [line.split() for line in resolv_conf.splitlines()]
    servers = [line[1] for line in words if line[:1] == ["nameserver"] and len(line) > 1]
    if _RESOLVED_STUB in servers:
        return (
            f"write the lines `[Resolve]`, `DNS={server}` and `Domains=~{domain}` to"
            " /etc/systemd/resolved.conf.d/covey.conf, and run `systemctl restart systemd-resolved`"
        )
    line = f"write the line `server=/{domain}/{host}#{port}` to"
    if not any(ip.startswith("127.") or ip == "::1" for ip in servers):
        return (
            f"install dnsmasq, {line} /etc/dnsmasq.d/covey.conf, restart dnsmasq, and put"
            " `nameserver 127.0.0.1` first in /etc/resolv.conf"
        )
    if "NetworkManager" in resolv_conf:
        return f"{line} /etc/NetworkManager/dnsmasq.d/covey.conf, and run `systemctl reload NetworkManager`"
    return f"{line} /etc/dnsmasq.d/covey.conf, and restart dnsmasq"


def _resolv_conf() -> str:
    with suppress(OSError):
        return Path("/etc/resolv.conf").read_text(errors="replace")
    return ""


async def _ask(server: TcpAddress, name: str) -> tuple[str, set[str]]:
    """Return the response code and the addresses of a name. Raises OSError if there is no valid response."""
    # TCP fails at once if nothing listens, so most runs need not even import dnspython.
    async with asyncio.timeout(_TIMEOUT):
        reader, writer = await asyncio.open_connection(server.host, server.port)
    try:
        import dns.exception
        import dns.message
        import dns.rcode

        writer.write(dns.message.make_query(name, "ANY").to_wire(prepend_length=True))
        try:
            async with asyncio.timeout(_TIMEOUT):
                size = int.from_bytes(await reader.readexactly(2))
                response = dns.message.from_wire(await reader.readexactly(size))
        except (EOFError, dns.exception.DNSException) as error:
            raise ConnectionError(str(error)) from error
    finally:
        writer.close()
    return dns.rcode.to_text(response.rcode()), {
        str(record) for records in response.answer for record in records
    }
