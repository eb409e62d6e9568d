"""The manual's programs as they are printed, some of them with outages and restarts."""

import ast
import asyncio
import re
import sqlite3
import time
from contextlib import ExitStack, closing
from dataclasses import dataclass
from decimal import Decimal
from pathlib import Path

import pytest

import covey
from tests.simulation import simulated
from tests.waiting import until

from .test_keeper_service import run_job
from .test_set_points import listen
from .test_state import House

pytestmark = pytest.mark.integration
DOCS = Path(__file__).parents[3] / "docs"
TOTAL = 3000


def block_with(page, text):
    blocks = re.findall(r"```python\n(.*?)```", (DOCS / page).read_text(encoding="utf-8"), re.S)
    (block,) = [block for block in blocks if text in block]
    return block


UPLOADER = block_with("recipes.md", 'Node("uploader")')
COLLECTOR = block_with("recipes.md", "wait_until_stored")
CONSUMER = (Path(__file__).parents[3] / "examples" / "catch_up.py").read_text(encoding="utf-8")


async def execute(source, **names):
    """Run a block of the manual, and return its error, if any."""
    code = compile(source, "the manual", "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)
    try:
        await eval(code, {"covey": covey, "asyncio": asyncio, **names})
    except (covey.CoveyError, TimeoutError, SystemExit) as error:
        return error


@simulated
async def test_the_display_prints_the_poses_of_the_robot(world, tmp_path):
    house, printed = House(world, tmp_path), []
    display = block_with("topics.md", 'Node("display")')
    house.host("display").process().run(execute(display, print=lambda *words: printed.append(words)))
    house.host("robot").process().run(execute(block_with("topics.md", 'Node("robot-7")')))
    await until(lambda: printed)
    assert printed[0][:3] == ("robot/7/pose", 1.5, "robot-7")


@pytest.mark.parametrize(("kind", "expected"), [("Frame", 640), ("Order", Decimal("4.20"))])
@simulated
async def test_a_value_arrives_as_its_class(world, tmp_path, kind, expected):
    numpy, pydantic = pytest.importorskip("numpy"), pytest.importorskip("pydantic")
    house, printed = House(world, tmp_path), []
    definition, _, send = block_with("values.md", f"class {kind}").partition("\n\n\n")
    names = {"dataclass": dataclass, "Decimal": Decimal, "numpy": numpy, "pydantic": pydantic}
    exec(definition, names)
    sender, receiver = await house.node("sender"), await house.node("receiver")
    receive = block_with("values.md", f"type={kind})")
    receiver.run(execute(receive, node=receiver.node, print=printed.append, **names))
    await asyncio.sleep(5)
    assert await sender.run(execute(send, node=sender.node, pixels=numpy.zeros((2, 640)), **names)) is None
    await until(lambda: printed)
    assert printed == [expected]


@simulated
async def test_the_keeper_has_the_history_of_the_last_hour(world, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    house, history = House(world, tmp_path), []
    keeper, sensor = await house.node("keeper"), await house.node("sensor")
    keeper.run(execute(block_with("state.md", "node.keeper("), node=keeper.node))
    await asyncio.sleep(5)
    for value in range(3):
        await sensor.run(sensor.node.publish("sensors/cellar", value))
        await asyncio.sleep(2)
    await sensor.exit()
    reader = await house.node("reader")
    read = block_with("state.md", "last_hour =") + "history += last_hour"
    assert await reader.run(execute(read, node=reader.node, time=time, history=history)) is None
    assert [message.value for message in history] == [0, 1, 2]


async def test_a_handler_can_be_tested_without_nodes():
    planner = block_with("services.md", "class Plan").partition("async with")[0]
    test = block_with("testing.md", "Call.of") + "await test_the_planner_rejects_a_negative_x()"
    assert await execute(planner + test, dataclass=dataclass) is None


class Archive(dict):
    def put(self, file, number, line):
        self[file, number] = line

    def count(self, file):
        return sum(name == file for name, _ in self)


@pytest.mark.parametrize("fault", ["none", "outage", "viewer", "restart", "death"])
@simulated
async def test_the_uploader_succeeds_only_if_the_collector_has_every_line(world, tmp_path, fault):
    house, archive = House(world, tmp_path), Archive()
    collector, uploader = house.host("collector").process(), house.host("uploader").process()
    collector.run(execute(COLLECTOR, archive=archive))
    viewer = await house.node("viewer")
    await listen(viewer, "logs/", latest=True)
    uploader.host.interface.bandwidth = 200_000
    lines = [(number, f"{number:0200}") for number in range(TOTAL)]
    batches = [lines[start : start + 100] for start in range(0, TOTAL, 100)]
    upload = uploader.run(execute(UPLOADER, batches=batches, file="a.log", total=TOTAL))
    await until(lambda: len(archive) > TOTAL // 10)
    if fault == "outage":
        with world.cut(collector.host, [uploader.host]):
            await asyncio.sleep(2)
    elif fault == "viewer":
        viewer.kill()
    elif fault != "none":
        collector.kill()
    if fault == "restart":
        await asyncio.sleep(5)
        collector.host.process().run(execute(COLLECTOR, archive=archive))
    error = await upload
    assert (error is None) == (fault not in ("restart", "death"))
    assert error or [*archive.values()] == [line for _, line in lines]


@pytest.fixture(autouse=True)
def close_databases(monkeypatch):
    """Close the databases of simulated processes, as the end of a real process would."""
    connect = sqlite3.connect
    with ExitStack() as stack:
        monkeypatch.setattr(
            sqlite3,
            "connect",
            lambda *args, **options: stack.enter_context(closing(connect(*args, **options))),
        )
        yield


class Office:
    """A keeper of readings, and the consumer's runs."""

    def __init__(self, world, folder):
        self.house = House(world, folder)
        self.path = folder / "readings.db"
        self.recipe = {}
        # `House` keeps other topics.
        exec(CONSUMER.replace('"temp/"', '"house/"'), self.recipe)

    async def start_consumer(self):
        process = self.house.host("office").process()
        process.run(self.recipe["main"](self.path))
        await asyncio.sleep(5)
        return process

    def values(self):
        with closing(sqlite3.connect(self.path)) as database:
            return [value for (value,) in database.execute("SELECT value FROM readings ORDER BY sent")]


@pytest.mark.parametrize("restarts", [False, True])
@simulated
async def test_the_consumer_gets_the_readings_of_an_outage(world, tmp_path, restarts):
    office = Office(world, tmp_path)
    house = office.house
    keeper, consumer, sensor = await house.keeper(), await office.start_consumer(), await house.node("sensor")
    with world.cut(consumer.host, [keeper.host, house.host("job")]):
        for value in range(5):
            await run_job(house, value)
            await asyncio.sleep(30)
        await house.publish(sensor, 5)  # A live reading must not move the position in the history.
        if restarts:
            consumer.kill()
            await office.start_consumer()
    await asyncio.sleep(60)
    assert office.values() == [*range(6)]


@simulated
async def test_the_consumer_stores_a_retained_reading_once_although_its_broker_restarts(world, tmp_path):
    office = Office(world, tmp_path)
    house = office.house
    await house.keeper()
    broker = await house.broker()
    await office.start_consumer()
    for _ in range(2):
        await house.device(broker, b"21.5")
    for _ in range(2):
        await broker.exit()
        broker = await house.broker()
        await asyncio.sleep(15)
    assert office.values() == [21.5, 21.5]
