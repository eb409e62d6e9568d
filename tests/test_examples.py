"""The examples run, and match their copies in the documentation."""

import asyncio
import inspect
import signal
import sys
import textwrap
from pathlib import Path
from typing import Any

import pytest
from docs.option_table import socket_types

import covey
import covey.messaging
from tests.conftest import LanFactory
from tests.lan import Program
from tests.lan.host import environment
from tests.marks import not_on_windows
from tests.messaging.helpers import soon

pytestmark = pytest.mark.newest_python

ROOT = Path(__file__).parents[1]
EXAMPLES = ROOT / "examples"
LINE_BY_LINE = "import sys; sys.stdout.reconfigure(line_buffering=True)\n"
"""Unlike the option `-u`, this needs no new interpreter."""


async def start(name: str, *arguments: str) -> Program:
    return await Program.start_python([sys.executable, str(EXAMPLES / name), *arguments], environment())


@pytest.mark.integration
async def test_the_broker_forwards_requests_and_replies(tmp_path: Path) -> None:
    clients, workers = f"ipc://{tmp_path}/clients", f"ipc://{tmp_path}/workers"
    broker = await start("broker.py", clients, workers)
    assert await broker.readline() == f"clients at {clients}"
    early = await start("broker_client.py", clients, "who is there?")
    worker = await start("broker_worker.py", workers)
    assert await early.readline() == "WHO IS THERE?"
    assert await worker.readline() == "asked: who is there?"
    await worker.close()
    second = await start("broker_worker.py", workers)
    late = await start("broker_client.py", clients, "and now?")
    assert await late.readline() == "AND NOW?"
    await broker.close()
    restarted = await start("broker.py", clients, workers)
    last = await start("broker_client.py", clients, "still there?")
    assert await last.readline() == "STILL THERE?"
    for program in (early, late, last, second, restarted):
        await program.close()


@not_on_windows("Windows has no ipc://")
async def test_the_broker_in_the_help_of_router_runs(tmp_path: Path) -> None:
    text = inspect.getdoc(covey.Router)
    assert text is not None
    code = text[text.index("    async def broker(") : text.index("`examples/broker.py`")]
    names: dict[str, Any] = {"asyncio": asyncio, "covey": covey}
    exec(textwrap.dedent(code), names)
    clients, workers = f"ipc://{tmp_path}/clients", f"ipc://{tmp_path}/workers"
    serving = asyncio.create_task(names["broker"](clients, workers))
    async with covey.Dealer(linger=0) as leaver, covey.Dealer(linger=0) as worker, covey.Req(linger=0) as ask:
        for program, at in ((leaver, workers), (worker, workers), (ask, clients)):
            await program.connect(at)
            await soon(program.wait_connected())
        await leaver.send(b"ready")
        await leaver.close()
        await worker.send(b"ready")
        await ask.send(b"question")
        *envelope, question = await soon(worker.recv_multipart())
        await worker.send_multipart([*envelope, question + b"!"])
        assert await soon(ask.recv()) == b"question!"
    serving.cancel()
    await asyncio.wait([serving])


@pytest.mark.slow
async def test_the_test_of_the_thermostat_passes() -> None:
    options = ["-q", "-p", "no:cacheprovider", str(EXAMPLES / "test_thermostat.py")]
    program = await Program.start([], [sys.executable, "-m", "pytest", *options], environment())
    try:
        done = await program.finish(180)
    finally:
        await program.close()
    assert "1 passed" in done.output, done.output + done.errors


def test_the_page_shows_the_master_of_the_work_queue() -> None:
    source = (EXAMPLES / "queue_master.py").read_text(encoding="utf-8")
    shown = source[source.index("async def distribute(") :].partition("\n\n\n")[0]
    assert shown.strip() in (ROOT / "docs" / "sockets" / "router.md").read_text(encoding="utf-8")


@pytest.mark.integration
async def test_the_work_queue_sends_to_both_workers_and_gets_every_result(tmp_path: Path) -> None:
    places = f"ipc://{tmp_path}/tasks", f"ipc://{tmp_path}/results"
    workers = [await start("queue_worker.py", *places) for _ in range(2)]
    master = await start("queue_master.py", "2", *places)
    lines = [await master.readline() for _ in range(20)]
    assert sorted(int(line.split()[-1]) for line in lines) == [number**2 for number in range(20)]
    assert len({line.partition(":")[0] for line in lines}) == 2
    for program in (*workers, master):
        await program.close()


@pytest.mark.lan
async def test_the_documented_sealed_group_programs_run(lan: LanFactory) -> None:
    speak, hear = programs_of("sockets/multicast.md")[-2:]
    speaker, *hearers = lan(hosts=3).hosts
    await speaker.start([sys.executable, "-c", speak])
    for host in hearers:
        program = await host.start([sys.executable, "-c", LINE_BY_LINE + hear])
        assert await program.readline() == "sunny"


@pytest.mark.lan
async def test_the_weather_reaches_every_listener_by_pgm(lan: LanFactory) -> None:
    publisher, *others = lan(hosts=3).hosts
    command = [sys.executable, str(EXAMPLES / "pgm_weather.py")]
    listeners = [await host.start([*command, "listen"]) for host in others]
    await publisher.start([*command, "publish"])
    for listener in listeners:
        assert (await listener.readline(timeout=60)).startswith("weather: ")


@pytest.mark.lan
async def test_the_display_shows_sensor_readings(lan: LanFactory, tmp_path: Path) -> None:
    first, second = lan(hosts=2).hosts
    secret = tmp_path / "lab.secret"
    covey.Secret.generate().save(secret)
    display = await first.start([sys.executable, str(EXAMPLES / "display.py"), str(secret)])
    await second.start([sys.executable, str(EXAMPLES / "sensor.py"), "kitchen", str(secret)])
    name, degrees = (await display.readline()).split()
    assert name == "kitchen"
    assert 18 <= float(degrees) <= 24


@pytest.mark.lan
async def test_the_chat_delivers_public_and_private_messages(lan: LanFactory) -> None:
    first, second = lan(hosts=2).hosts
    alice = await first.start([sys.executable, str(EXAMPLES / "chat.py"), "alice"])
    bob = await second.start([sys.executable, str(EXAMPLES / "chat.py"), "bob"])
    assert await alice.readline() == "* bob is here"
    assert await bob.readline() == "* alice is here"
    await alice.write("@bob psst\n")
    assert await bob.readline() == "alice to you: psst"
    await bob.write("@alice yes?\n")
    assert await alice.readline() == "bob to you: yes?"  # by now she knows that he is in the room
    await alice.write("hello all\n@carol psst\n")
    assert await bob.readline() == "alice: hello all"
    assert "carol" in await alice.readline()
    alice.send_signal(signal.SIGINT)
    assert await alice.wait() == 128 + signal.SIGINT
    assert "Traceback" not in alice.errors()


def test_every_socket_type_is_listed_with_its_peers() -> None:
    page = (ROOT / "docs" / "sockets" / "README.md").read_text(encoding="utf-8")
    rows = [line.split("|")[1:3] for line in page.splitlines() if line.startswith("| `")]
    for kind in socket_types():
        name = kind.__name__
        [peers] = [peers for classes, peers in rows if f"`{name}`" in classes]
        assert all(peer in peers for peer in kind.peer_types - {kind.socket_type}), name


def programs_of(page: str) -> list[str]:
    blocks = (ROOT / "docs" / page).read_text(encoding="utf-8").split("```python\n")[1:]
    return [block.partition("```")[0] for block in blocks]


@pytest.mark.lan
async def test_the_documented_multicast_programs_run(lan: LanFactory) -> None:
    subscribe, publish, radio, *_ = programs_of("sockets/multicast.md")
    (statistics,) = programs_of("internals/wire/pgm.md")
    hosts = lan(hosts=2).hosts
    subscribers = [await host.start([sys.executable, "-c", LINE_BY_LINE + subscribe]) for host in hosts]
    await hosts[0].start([sys.executable, "-c", publish.replace("range(20, 30)", "range(20, 99)")])
    for subscriber in subscribers:
        assert (await subscriber.readline(timeout=60)).startswith("weather: ")
    again = """
        async with covey.Sub() as sub, covey.Pub() as pub:
            sub.subscribe()
            await sub.connect("epgm://239.192.1.2:5557")
            await pub.bind("epgm://239.192.1.2:5557")
            await pub.send(b"sunny")
            await sub.recv()
    """
    inside = f"{radio}    print(group, data)\n{textwrap.dedent(again)}{textwrap.indent(statistics, '    ')}"
    program = (
        f"import asyncio, covey\nasync def main():\n{textwrap.indent(inside, '    ')}\nasyncio.run(main())"
    )
    printed = (await hosts[1].run([sys.executable, "-c", program])).output.splitlines()
    assert printed[0] == "weather b'sunny'"
    assert printed[1].startswith(hosts[1].address)
    assert printed[1].endswith("0 asked for, 0 repaired, 0 lost")
