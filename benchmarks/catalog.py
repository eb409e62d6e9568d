"""Measures the agent as a discovery service, on test hosts in network namespaces. It needs dnsperf and dnsmasq.

::

    python -m benchmarks.catalog [--nodes 100] [idle] [dns] [uncached] [change] [leave]

idle     CPU time of an agent that checks 100 ports
dns      cached answers per second, compared with dnsmasq
uncached CPU time of a query that no cached answer fits, for a name with 1000 ports
change   CPU time of an agent for one changed offer and the next DNS answer, among 100 and among 1000 offers
leave    seconds until a server is gone from DNS, in a mesh of --nodes nodes
"""

import argparse
import asyncio
import os
import random
import re
import signal
import socket
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import AsyncExitStack, suppress
from pathlib import Path
from statistics import median

import dns.message
import dns.rcode

import covey
from tests.lan import Host, Lan, Program
from tests.lan.isolation import isolate

COVEY = (sys.executable, "-m", "covey")
HELPER = (sys.executable, "-m", "benchmarks.catalog", "--helper")
SERVER = (sys.executable, "-m", "tests.lan.programs.web_server")
DNS_PORT = 8653
PROVIDERS, CHANGES, ROUNDS = 4, 200, 3


def cpu_time(program: Program) -> float:
    """Return the CPU seconds used by all threads of a program."""
    threads = Path(f"/proc/{program.pid}/task").glob("*/schedstat")
    return sum(int(thread.read_text().split()[0]) for thread in threads) / 1e9


async def start_agent(host: Host, *options: str) -> Program:
    """Start an agent whose output is discarded."""
    return await host.start(["sh", "-c", 'exec "$@" >/dev/null', "-", *COVEY, "agent", *options])


async def resolve(host: Host, name: str) -> set[str] | None:
    """Return the addresses of a name; None if the agent does not know yet."""
    loop = asyncio.get_running_loop()
    with host.socket(kind=socket.SOCK_DGRAM) as sock, suppress(OSError):
        sock.setblocking(False)
        sock.connect(("127.0.0.1", DNS_PORT))
        sock.send(dns.message.make_query(f"{name}.covey.internal", "A").to_wire())
        response = dns.message.from_wire(await asyncio.wait_for(loop.sock_recv(sock, 8192), 1))
        if response.rcode() != dns.rcode.SERVFAIL:
            return {str(record) for records in response.answer for record in records}
    return None


async def wait_for(host: Host, name: str, address: str, *, is_listed: bool, pause: float = 0.02) -> None:
    async with asyncio.timeout(60):
        while (found := await resolve(host, name)) is None or (address in found) != is_listed:  # noqa: ASYNC110
            await asyncio.sleep(pause)


async def start_hundred_offers(lan: Lan) -> tuple[Host, Program]:
    host, other = lan.hosts[:2]
    await (await host.start([*HELPER, "listen", "100"])).readline()
    await start_agent(other)
    offers = [f"--offer=app-{number}={10_000 + number}" for number in range(100)]
    agent = await start_agent(host, f"--dns={DNS_PORT}", "--http=8670", *offers)
    await wait_for(host, "app-99", host.address, is_listed=True)
    await asyncio.sleep(5)  # The node loads its remaining modules.
    return host, agent


async def measure_idle(lan: Lan, _nodes: int) -> None:
    _, agent = await start_hundred_offers(lan)
    before = cpu_time(agent)
    await asyncio.sleep(10)
    print(f"idle with 100 offers: {10 * (cpu_time(agent) - before):.2f} % of a core")


async def measure_dns(lan: Lan, _nodes: int) -> None:
    host, agent = await start_hundred_offers(lan)
    names = [f"app-{number}.covey.internal" for number in range(100)]
    records = [f"--host-record={name},{host.address}" for name in names]
    dnsmasq = await host.start(
        ["dnsmasq", "--no-daemon", "--no-resolv", "--port=5300", "-C/dev/null", *records]
    )
    with tempfile.NamedTemporaryFile("w") as queries:
        print(*(f"{name} A" for name in names), sep="\n", file=queries, flush=True)
        for label, server, port in (("covey", agent, DNS_PORT), ("dnsmasq", dnsmasq, 5300)):
            before = cpu_time(server)
            report = (await host.run(["dnsperf", "-p", str(port), "-l", "3", "-d", queries.name])).output
            answers = int(re.findall(r"NOERROR (\d+)", report)[0])
            per_cpu = answers / (cpu_time(server) - before)
            print(f"{label}: {answers / 3:,.0f} answers/s, {per_cpu:,.0f} per second of CPU time")


async def measure_uncached(lan: Lan, _nodes: int) -> None:
    reader, provider = lan.hosts[:2]
    agent = await start_agent(reader, f"--dns={DNS_PORT}")
    await (await provider.start([*HELPER, "pool", "1000"])).readline()
    await reader.run([*COVEY, "find", "web", "--count=1000", "--wait=60"])
    await asyncio.sleep(5)
    loop = asyncio.get_running_loop()
    for name, kind, is_datagram in (
        ("web", "A", True),
        ("_web._tcp", "SRV", True),
        ("_web._tcp", "SRV", False),
    ):
        with reader.socket(kind=socket.SOCK_DGRAM if is_datagram else socket.SOCK_STREAM) as sock:
            sock.setblocking(False)
            await loop.sock_connect(sock, ("127.0.0.1", DNS_PORT))
            before = cpu_time(agent)
            for size in range(1232, 1232 + CHANGES):  # Each payload size has its own entry in the cache.
                query = dns.message.make_query(f"{name}.covey.internal", kind, payload=size)
                await loop.sock_sendall(sock, query.to_wire(prepend_length=not is_datagram))
                response = await loop.sock_recv(sock, 1 << 17)
                while not is_datagram and len(response) < 2 + int.from_bytes(response[:2]):
                    response += await loop.sock_recv(sock, 1 << 17)
        cost = (cpu_time(agent) - before) / CHANGES
        print(f"{kind} over {'UDP' if is_datagram else 'TCP'}: {1e3 * cost:.2f} ms for {len(response)} bytes")


async def measure_change(lan: Lan, _nodes: int) -> None:
    reader, provider = lan.hosts[:2]
    costs = []
    for total in (100, 1000):
        agent = await start_agent(reader, f"--dns={DNS_PORT}")
        helper = await provider.start([*HELPER, "offer", str(total)])
        await helper.readline()
        await wait_for(reader, f"app-{total - 1}", provider.address, is_listed=True)
        await asyncio.sleep(3)
        before = cpu_time(agent), cpu_time(helper)
        for number in range(CHANGES):
            await helper.write(f"v={number}\n")
            await asyncio.sleep(0.02)
            await wait_for(reader, f"v-{number}.app-0", provider.address, is_listed=True)
        costs.append((cpu_time(agent) - before[0]) / CHANGES)
        offering = (cpu_time(helper) - before[1]) / CHANGES
        print(
            f"a change among {total} offers: {1e3 * costs[-1]:.2f} ms; its provider {1e3 * offering:.2f} ms"
        )
        await reader.stop_programs()
        await provider.stop_programs()
    print(f"ratio: {costs[1] / costs[0]:.1f}")


async def measure_leave(lan: Lan, nodes: int) -> None:
    reader, host, crowd = lan.hosts
    await start_agent(reader, f"--dns={DNS_PORT}")
    await (await crowd.start([*HELPER, "idle", str(max(0, nodes - 2))])).readline(120)
    await start_agent(host, "--offer=db=8080")
    await host.start([*COVEY, "offer", "web", "8080", "--check=/health"])
    await asyncio.sleep(5)
    faults: dict[str, tuple[str, Callable[[int], object]]] = {
        "server killed": ("db", lambda pid: os.kill(pid, signal.SIGKILL)),
        "server answers 503": ("web", lambda pid: os.kill(pid, signal.SIGUSR1)),
        "server frozen": ("web", lambda pid: os.kill(pid, signal.SIGSTOP)),
        "the only machine vanishes": ("db", lambda _pid: host.cut()),
    }
    for label, (name, fault) in faults.items():
        times = []
        for _ in range(ROUNDS):
            server = await host.start(SERVER)
            await server.readline()
            await wait_for(reader, name, host.address, is_listed=True)
            await asyncio.sleep(1 + random.random())
            fault(server.pid)
            began = time.monotonic()
            await wait_for(reader, name, host.address, is_listed=False)
            times.append(time.monotonic() - began)
            await server.close()
            host.heal()
        print(f"{label}: gone after {median(times):.1f} s, at most {max(times):.1f} s")


async def helper(role: str, count: int) -> None:
    """Listen on ports, offer ports, or run idle nodes. Each line of input becomes the tag of the first offer."""
    async with AsyncExitStack() as stack:
        if role == "listen":
            for number in range(count):
                stack.enter_context(socket.create_server(("", 10_000 + number)))
        wanted = {"listen": 0, "offer": PROVIDERS, "pool": PROVIDERS, "idle": count}[role]
        nodes = [await stack.enter_async_context(covey.Node(discover="beacon")) for _ in range(wanted)]
        offers = [
            await stack.enter_async_context(
                nodes[number % PROVIDERS].offer(f"app-{number}", 80, **_UNCHECKED)
            )
            for number in range(count if role == "offer" else 0)
        ]
        for number in range(count if role == "pool" else 0):
            address = f"10.9.{number // 250}.{number % 250 + 1}"
            await stack.enter_async_context(
                nodes[number % PROVIDERS].offer("web", 80, address=address, **_UNCHECKED)
            )
        print("ready", flush=True)
        while line := await asyncio.to_thread(sys.stdin.readline):
            await offers[0].set_tags(line.strip())


_UNCHECKED = {"check": "none", "check_interval": 3600}
CASES = {
    "idle": measure_idle,
    "dns": measure_dns,
    "uncached": measure_uncached,
    "change": measure_change,
    "leave": measure_leave,
}


async def measure(cases: list[str], nodes: int) -> None:
    for case in cases:
        async with Lan(hosts=3) as lan:
            await CASES[case](lan, nodes)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("cases", nargs="*", metavar="CASE")
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--helper", nargs=2, help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    if arguments.helper:
        asyncio.run(helper(arguments.helper[0], int(arguments.helper[1])))
    elif unknown := set(arguments.cases) - CASES.keys():
        parser.error(f"unknown case: {', '.join(unknown)}")
    else:
        isolate()
        os.environ["COVEY_TRUST"] = "open"  # So that no secret is stored in the user's home folder.
        asyncio.run(measure(arguments.cases or list(CASES), arguments.nodes))


if __name__ == "__main__":
    main()
