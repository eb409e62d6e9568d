"""The cases in which other programs' clients talk to covey: DNS, HTTP and MQTT."""

import re
import subprocess
import time
from functools import partial
from http.client import HTTPConnection
from itertools import count as count_from

from benchmarks.mqtt import PAYLOAD, connect, receive_all, receive_and_acknowledge

from covey.mqtt.protocol.packets import field, packet

from .processes import COVEY, OPEN, Measure, Process, Row, Site, cpu_time

_OUR_PORT = 8001
_THEIR_PORT = 8002
_DOMAIN = "lab.internal"
_OFFERS = 250
_REPORTS_PER_SECOND = 1000
_PUBACK_SIZE = 4

_PROVIDER = """
import asyncio, contextlib, sys, covey

async def main(name, offers):
    async with covey.Node() as node, contextlib.AsyncExitStack() as stack:
        await node.publish(name, 21.5, keep=True)
        await stack.enter_async_context(node.serve(name, lambda call: call.data))
        for number in range(offers):
            await stack.enter_async_context(node.offer(f"{name}{number}", 1000 + number, check="none"))
        await node.wait_for_peers(1)
        print()
        await node.forever()

asyncio.run(main(sys.argv[1], int(sys.argv[2])))
"""
_AIOHTTP = """
import sys
from aiohttp import web

async def answer(request):
    await request.read()
    return web.json_response(21.5)

application = web.Application()
application.router.add_route("*", "/{path:.*}", answer)
web.run_app(application, host="127.0.0.1", port=int(sys.argv[1]), access_log=None)
"""


def dns(site: Site) -> list[Row]:
    """Each query is for a new name that does not exist, as a search list produces. Only the server counts."""
    name = site.options.name
    count = site.count(10_000)
    (site.folder / "hosts").write_text("".join(f"10.0.0.1 {name}{n}.{_DOMAIN}\n" for n in range(_OFFERS)))
    agent = site.start(
        0, *COVEY, "agent", "--dns", _OUR_PORT, "--dns-domain", _DOMAIN, stdout=subprocess.DEVNULL
    )
    settings = f"-k -C /dev/null -R -h -u root --pid-file= -p {_THEIR_PORT} --local=/{_DOMAIN}/".split()
    dnsmasq = site.start(0, "dnsmasq", *settings, "-H", site.folder / "hosts")
    site.python(1, _PROVIDER, name, _OFFERS).line()
    site.wait_for_ports(_OUR_PORT, _THEIR_PORT)
    site.settle()
    numbers = count_from()

    def measure(server: Process, port: int) -> float:
        queries = site.folder / "queries"
        queries.write_text("".join(f"{name}{next(numbers)}.example.{_DOMAIN} A\n" for _ in range(count)))
        before = cpu_time(server)
        report = site.hosts[0].shell(f"dnsperf -s 127.0.0.1 -p {port} -d {queries} -n 1 -q 20")
        if (answered := re.search(r"Queries completed: +([1-9]\d*)", report)) is None:
            raise RuntimeError(f"no query was answered: {report}")
        return (cpu_time(server) - before) / int(answered[1])

    ours = partial(measure, agent, _OUR_PORT)
    return [Row("DNS: a name that does not exist", ours, "dnsmasq", partial(measure, dnsmasq, _THEIR_PORT))]


def http(site: Site) -> list[Row]:
    """A client sends one request at a time. The agent and the answering node count; aiohttp returns a constant."""
    name = site.options.name
    count = site.count(1000)
    agent = site.start(0, *OPEN, *COVEY, "agent", "--http", _OUR_PORT, "--api", stdout=subprocess.DEVNULL)
    aiohttp = site.python(0, _AIOHTTP, _THEIR_PORT)
    provider = site.python(0, _PROVIDER, name, 0, prefix=OPEN)
    provider.line()
    site.wait_for_ports(_OUR_PORT, _THEIR_PORT)
    site.settle()

    def measure(path: str, body: str | None, port: int, *servers: Process) -> float:
        connection = HTTPConnection("127.0.0.1", port)
        site.callback(connection.close)
        with site.hosts[0].inside():
            connection.connect()
        before = cpu_time(*servers)
        for _ in range(count):
            connection.request("POST" if body else "GET", path, body, {"Content-Type": "application/json"})
            if (answer := connection.getresponse().read()).strip() != b"21.5":
                raise RuntimeError(f"the answer to {path} is {answer!r}")
        return (cpu_time(*servers) - before) / count

    def row(title: str, path: str, body: str | None) -> Row:
        request = partial(measure, path, body)
        ours = partial(request, _OUR_PORT, agent, provider)
        return Row(title, ours, "aiohttp", partial(request, _THEIR_PORT, aiohttp))

    return [
        row("HTTP: GET of a topic with one publisher", f"/topics/{name}", None),
        row("HTTP: a call", f"/services/{name}", "21.5"),
    ]


def mqtt(site: Site) -> list[Row]:
    """Devices report in turns to one subscriber, 1,000 times a second in all. Only the broker counts."""
    name = site.options.name
    count = site.count(1000)
    ours = site.start(0, *OPEN, *COVEY, "mqtt", "--port", _OUR_PORT, stdout=subprocess.DEVNULL)
    theirs = site.mosquitto(_THEIR_PORT)
    site.wait_for_ports(_OUR_PORT)
    with site.hosts[0].inside():
        clients = {
            broker: [
                site.enter_context(connect(port, "center", [f"{name}/#"], qos=1)),
                *(site.enter_context(connect(port, f"device{number}")) for number in range(count)),
            ]
            for broker, port in [(ours, _OUR_PORT), (theirs, _THEIR_PORT)]
        }
    site.settle()

    def measure(broker: Process, qos: int, *, is_retained: bool) -> float:
        center, *devices = clients[broker]
        before = cpu_time(broker)
        began = time.monotonic()
        for number, device in enumerate(devices):
            time.sleep(max(0, began + number / _REPORTS_PER_SECOND - time.monotonic()))
            body = field(f"{name}/{number}") + b"\0\1" * qos + PAYLOAD
            report = packet(0x30 | qos << 1 | is_retained, body)
            device.sendall(report)
            if qos:
                receive_and_acknowledge(center, 1, len(report))
                receive_all(device, _PUBACK_SIZE)
            else:
                receive_all(center, len(report))
        return (cpu_time(broker) - before) / count

    def row(kind: str, qos: int, *, is_retained: bool = False) -> Row:
        def of(broker: Process) -> Measure:
            return partial(measure, broker, qos, is_retained=is_retained)

        return Row(f"MQTT, {count:,} devices: {kind}", of(ours), "mosquitto", of(theirs))

    return [row("retained", 0, is_retained=True), row("QoS 0", 0), row("QoS 1", 1)]
