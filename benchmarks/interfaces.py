"""Measures what 500 interfaces cost a node: `python -m tests.lan --loopback -- python -m benchmarks.interfaces`.

It prints the CPU time of a program that starts a node, as a ratio to a host with one interface, and the most CPU time
that one iteration of the event loop takes while containers come and go. It changes the network that it runs in.
"""

import asyncio
import resource
import socket
import subprocess
import sys
import time

import covey

COUNT = 500
RUNS = 5
START = "import asyncio, covey\nasync def main():\n    async with covey.Node(trust='open'): pass\nasyncio.run(main())"
LAYOUTS = {
    "bridged": "link add veth{n} up master docker0 type veth peer name end{n} netns {pid}\n",
    "routed": "link add pod{n} up type veth peer name end{n} netns {pid}\nroute add 10.5.{high}.{low} dev pod{n}\n",
    "networks": (
        "link add net{n} up type bridge mcast_snooping 0\naddr add 10.{net}.{low}.1/24 dev net{n}\n"
        "link add veth{n} up master net{n} type veth peer name end{n} netns {pid}\n"
    ),
}
"""Commands of `ip` that add a container: as Docker does, as Calico does, and with a network of its own."""


def ip(commands: str, pid: int = 0) -> None:
    """Run commands of `ip`, in the namespace of a process if one is given."""
    prefix = ["nsenter", "-t", str(pid), "-n"] if pid else []
    subprocess.run([*prefix, "ip", "-batch", "-"], input=commands, text=True, check=True)


def add_containers(layout: str, numbers: range, pid: int) -> None:
    """Add the interfaces of some containers."""
    parts = [{"n": n, "high": n // 250, "low": n % 250, "net": 100 + n // 250, "pid": pid} for n in numbers]
    ip("".join(LAYOUTS[layout].format(**part) for part in parts))
    ip("".join(f"link set end{n} up\n" for n in numbers), pid)


def start_cost() -> float:
    """Return the least CPU time of a program that starts and stops a node."""
    costs = []
    for _ in range(RUNS):
        before = resource.getrusage(resource.RUSAGE_CHILDREN)
        subprocess.run([sys.executable, "-c", START], check=True, stderr=subprocess.DEVNULL)
        after = resource.getrusage(resource.RUSAGE_CHILDREN)
        costs.append(after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime)
    return min(costs)


async def longest_iteration(change: asyncio.Future[None]) -> float:
    """Return the most CPU time of this thread between two iterations, until a change has settled."""
    settled = asyncio.ensure_future(asyncio.wait([change]))
    longest = 0.0
    end = None
    while end is None or time.monotonic() < end:
        before = time.thread_time()
        await asyncio.sleep(0)
        longest = max(longest, time.thread_time() - before)
        time.sleep(0.001)  # noqa: ASYNC251 - An asynchronous sleep would span several iterations.
        if end is None and settled.done():
            end = time.monotonic() + 2.5
    return longest


async def measure_changes(layout: str, count: int, pid: int) -> None:
    """Print the cost of changes for a node that also offers a port."""
    changes = {
        "a new container": lambda: add_containers(layout, range(count, count + 1), pid),
        "a new address": lambda: ip("addr add 10.9.1.1/24 dev eth0\n"),
        "all containers stop": lambda: ip("".join(f"link set end{n} down\n" for n in range(count)), pid),
    }
    async with covey.Node(trust="open") as node, node.offer("web", 80, check="none"):
        await asyncio.sleep(8)  # A node first imports the modules that it may need later.
        for name, change in changes.items():
            longest = await longest_iteration(asyncio.ensure_future(asyncio.to_thread(change)))
            print(f"  {name}: {1000 * longest:.1f} ms")


def main(layout: str = "bridged") -> None:
    """Measure one layout."""
    if [name for _, name in socket.if_nameindex()] != ["lo"]:
        sys.exit("run this in a network namespace of its own")
    holder = [
        "unshare",
        "--net",
        "sh",
        "-c",
        "echo 1 >/proc/sys/net/ipv6/conf/default/disable_ipv6; echo; exec cat",
    ]
    with subprocess.Popen(holder, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as containers:
        assert containers.stdout is not None
        containers.stdout.readline()
        pid = containers.pid
        ip(f"link add eth0 up type veth peer name lan netns {pid}\naddr add 10.9.0.1/24 dev eth0\n")
        ip("link set lan up\n", pid)
        ip("route add default via 10.9.0.254\n")
        with_one = start_cost()
        ip("link add docker0 up type bridge mcast_snooping 0\naddr add 172.17.0.1/16 dev docker0\n")
        count = COUNT // 2 if layout == "networks" else COUNT
        add_containers(layout, range(count), pid)
        time.sleep(3)  # IPv6 checks its new addresses.
        print(f"{layout}: starting takes {start_cost() / with_one:.2f} times {1000 * with_one:.0f} ms")
        asyncio.run(measure_changes(layout, count, pid))


if __name__ == "__main__":
    main(*sys.argv[1:])
