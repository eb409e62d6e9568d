"""The recipes run with their real frameworks, and their page shows the files."""

import asyncio
import itertools
import json
import re
import runpy
import signal
import socket
import sqlite3
import sys
from contextlib import closing
from pathlib import Path

import aiohttp
import pytest

import covey
from tests.lan import Program
from tests.lan.host import environment
from tests.recording.messages import message
from tests.waiting import until

pytestmark = pytest.mark.newest_python

ROOT = Path(__file__).parents[1]
EXAMPLES = ROOT / "examples"


def test_the_page_links_to_every_recipe():
    page = (ROOT / "docs" / "recipes.md").read_text(encoding="utf-8")
    recipes = {
        path.name for path in EXAMPLES.glob("*.py") if "docs/recipes.md" in path.read_text(encoding="utf-8")
    }
    assert recipes
    assert set(re.findall(r"\(\.\./examples/(\w+\.py)\)", page)) >= recipes


def test_no_example_runs_when_it_is_imported():
    imported_by_others = {"fastapi_config.py", "flask_app.py", "test_thermostat.py"}
    guard = 'if __name__ == "__main__":'
    unguarded = {path.name for path in EXAMPLES.glob("*.py") if guard not in path.read_text(encoding="utf-8")}
    assert unguarded == imported_by_others


@pytest.fixture
def secret_file(tmp_path):
    covey.Secret.generate().save(tmp_path / "secret")
    return str(tmp_path / "secret")


@pytest.fixture
async def node(secret_file):
    secret = await asyncio.to_thread(covey.Secret.load, secret_file)
    async with covey.Node("test", secret=secret, interface="lo") as node:
        yield node


@pytest.fixture
async def start(secret_file):
    """Return a function that runs Python in the mesh of `node`."""
    variables = {
        "COVEY_SECRET_FILE": secret_file,
        "COVEY_INTERFACE": "lo",
        "PYTHONUNBUFFERED": "1",
        "QT_QPA_PLATFORM": "offscreen",
    }
    programs = []

    async def start(*arguments):
        programs.append(
            await Program.start([], [sys.executable, *map(str, arguments)], environment(variables))
        )
        return programs[-1]

    yield start
    for program in programs:
        await program.close()


@pytest.fixture
def port():
    with socket.create_server(("127.0.0.1", 0)) as server:
        return server.getsockname()[1]


async def request(method, port, path, **options):
    """Return the status and the JSON of a response. Each request has a new connection, which any worker may accept."""
    async with asyncio.timeout(60):
        while True:
            try:
                async with aiohttp.request(method, f"http://127.0.0.1:{port}{path}", **options) as response:
                    return response.status, await response.json(content_type=None)
            except aiohttp.ClientConnectorError:
                await asyncio.sleep(0.1)


async def next_value(messages):
    return (await asyncio.wait_for(anext(messages), 60)).value


@pytest.mark.needs("fastapi", "uvicorn")
async def test_fastapi_workers_share_the_newest_configuration(start, node, port):
    server = await start(
        *("-m", "uvicorn", "fastapi_config:app", "--app-dir", EXAMPLES, "--workers", 2, "--port", port),
        *("--no-access-log", "--timeout-worker-healthcheck", 60),
    )
    await node.wait_subscribed("lab/config", 2, timeout=60)
    for version in range(9):
        assert await request("PUT", port, "/config", json={"version": version}) == (204, None)
    configs = {}
    async with asyncio.timeout(60):
        while list(configs.values()) != [{"version": 8}] * 2:
            answers = await asyncio.gather(*(request("GET", port, "/config") for _ in range(4)))
            configs |= {answer["worker"]: answer["config"] for _, answer in answers}
    assert (await node.current("lab/config", timeout=60)).value == {"version": 8}
    server.send_signal(signal.SIGTERM)
    await server.wait()
    assert "Traceback" not in server.errors()


FASTAPI_STARTUP = """
import asyncio, runpy, sys
recipe = runpy.run_path(sys.argv[1])
async def main():
    async with recipe["lifespan"](None):
        print(recipe["current"]["config"])
asyncio.run(main())
"""


@pytest.mark.needs("fastapi")
async def test_a_fastapi_worker_has_the_configuration_before_its_first_request(start, node):
    await node.publish("lab/config", {"rate": 10}, keep=True)
    worker = await start("-c", FASTAPI_STARTUP, EXAMPLES / "fastapi_config.py")
    assert await worker.readline(timeout=60) == "{'rate': 10}"


@pytest.mark.needs("flask", "gunicorn", "gevent")
@pytest.mark.parametrize("workers", ["--threads=8", "--worker-class=gevent"])
async def test_flask_calls_a_service_from_concurrent_requests(start, node, port, workers):
    barrier = asyncio.Barrier(3)

    async def thermometer(_):
        await barrier.wait()
        return 21.5

    server = await start(
        "-m", "gunicorn", "flask_app:app", "--chdir", EXAMPLES, f"-b127.0.0.1:{port}", workers
    )
    assert (await request("GET", port, "/temperature"))[0] == 503
    async with node.serve("thermometer", thermometer), asyncio.timeout(60):
        answers = []
        while answers != [(200, {"celsius": 21.5})] * 3:  # The worker may not know the service yet.
            answers = await asyncio.gather(*(request("GET", port, "/temperature") for _ in range(3)))
    server.send_signal(signal.SIGTERM)
    assert await server.wait() == 0
    assert "Traceback" not in server.errors()


@pytest.mark.needs("PySide6")
async def test_the_qt_program_publishes_its_last_words_on_sigterm(start, node):
    async with node.subscribe("display/status") as statuses:
        display = await start(EXAMPLES / "qt_display.py")
        assert await next_value(statuses) == "online"
        await node.wait_subscribed("temp/kitchen", timeout=60)
        await node.publish("temp/kitchen", 21.5)
        await asyncio.sleep(0.2)  # The window refreshes.
        display.send_signal(signal.SIGTERM)
        assert await display.wait() == 143
        assert await next_value(statuses) == "offline"
    assert "Traceback" not in display.errors()


@pytest.mark.integration
async def test_the_workers_of_a_pool_publish_every_result(start):
    done = await (await start(EXAMPLES / "pool.py")).finish()
    assert (done.status, json.loads(done.output)) == (0, [number**2 for number in range(10)])


@pytest.mark.integration
@pytest.mark.parametrize("name", ["log_topic.py", "log_topic_asyncio.py"])
async def test_the_log_arrives_on_its_topic(start, node, name):
    async with node.subscribe("log/pump") as lines:
        pump = await start(EXAMPLES / name)
        while await next_value(lines) != "INFO:root:the pressure is normal":
            pass
    pump.send_signal(signal.SIGINT)
    await pump.wait()
    assert "Logging error" not in pump.errors()


@pytest.mark.integration
async def test_a_long_operation_reports_progress_and_is_cancelled(start):
    motor = await start(EXAMPLES / "progress.py", "serve")
    done = await (await start(EXAMPLES / "progress.py", "watch")).finish()
    assert (done.status, done.output.split()) == (0, ["0", "1", "2", "3"])
    assert await motor.readline() == "the motor has stopped"
    motor.send_signal(signal.SIGINT)
    assert await motor.wait() == 130
    assert "Traceback" not in motor.errors()


@pytest.mark.needs("opentelemetry")
async def test_a_trace_continues_in_the_handler(start):
    provider = await start(EXAMPLES / "tracing.py", "serve")
    client_span = json.loads((await (await start(EXAMPLES / "tracing.py", "call")).finish()).output)
    provider.send_signal(signal.SIGTERM)
    server_span = json.loads((await provider.finish()).output)
    assert server_span["context"]["trace_id"] == client_span["context"]["trace_id"]
    assert server_span["parent_id"] == client_span["context"]["span_id"]


@pytest.mark.integration
@pytest.mark.parametrize(
    "name",
    [
        "catch_up",
        "chat",
        "progress",
        "sensor",
        "shared_stream",
        "standby",
        pytest.param("tracing", marks=pytest.mark.needs("opentelemetry")),
    ],
)
async def test_an_example_without_its_argument_shows_a_command(start, name):
    program = await start(EXAMPLES / f"{name}.py")
    assert await program.wait() == 1
    assert f"python examples/{name}.py " in program.errors()
    assert "Traceback" not in program.errors()


@pytest.mark.integration
async def test_workers_share_a_stream_and_store_each_reading_once(start, node):
    await node.publish("temp/attic", -1, keep=True)
    workers = [await start(EXAMPLES / "shared_stream.py", "work") for _ in range(2)]
    feeder = await start(EXAMPLES / "shared_stream.py", "feed")
    await node.wait_subscribed("temp/kitchen", timeout=60)
    stored = [[], []]

    async def read(worker, numbers):
        while True:
            numbers.append(int((await worker.readline()).split()[-1]))

    async with asyncio.timeout(60), asyncio.TaskGroup() as tasks:
        readers = [tasks.create_task(read(*pair)) for pair in zip(workers, stored, strict=True)]
        count = 0
        while min(map(len, stored)) < 20:
            await node.publish("temp/kitchen", count)
            count += 1
            await asyncio.sleep(0.01)
        await until(lambda: sum(map(len, stored)) >= count, timeout=60)
        for reader in readers:
            reader.cancel()
    assert sorted(stored[0] + stored[1]) == list(range(count))
    feeder.send_signal(signal.SIGTERM)
    assert (await feeder.finish()).output == ""


async def test_the_feeder_reports_the_readings_that_it_has_missed(capsys):
    recipe = runpy.run_path(str(EXAMPLES / "shared_stream.py"))

    async def readings():
        yield message("temp/attic", 21.5, missed=7)

    assert [job async for job in recipe["jobs"](readings())] == [("temp/attic", 21.5)]
    assert capsys.readouterr().out == "missed: 7 readings on temp/attic\n"


@pytest.mark.integration
async def test_a_consumer_catches_up_and_goes_on_live_without_a_gap(start, node, tmp_path):
    keep = ("-m", "covey", "keep", "temp/", "--store", tmp_path / "keeper.db")
    consume = (EXAMPLES / "catch_up.py", tmp_path / "readings.db")
    published = []

    async def publish_forever():
        for number in itertools.count():
            await node.publish("temp/kitchen", number + 0.5)
            published.append(number + 0.5)
            await asyncio.sleep(0.02)

    async def follow_until_live(consumer):
        await consumer.readline()
        await consumer.read_until(f" {len(published) + 20.5}")
        await consumer.close()

    await start(*keep)
    await node.wait_subscribed("temp/kitchen", timeout=60)
    async with asyncio.TaskGroup() as tasks:
        publishing = tasks.create_task(publish_forever())
        await follow_until_live(await start(*consume))
        await asyncio.sleep(4)  # A new subscription alone would bridge two seconds.
        last_missed = published[-1]
        await follow_until_live(await start(*consume))
        publishing.cancel()
    with closing(sqlite3.connect(tmp_path / "readings.db")) as database:
        stored = [value for (value,) in database.execute("SELECT value FROM readings ORDER BY rowid")]
    assert stored == published[: len(stored)]
    assert stored[-1] > last_missed


@pytest.mark.integration
async def test_a_consumer_gets_the_history_of_a_keeper_that_starts_later(start, node, tmp_path):
    async with node.keeper("temp/", tmp_path / "keeper.db") as keeper:
        await node.publish("temp/kitchen", 1.5)
        await until(lambda: keeper.stored, timeout=60)
    await node.publish("temp/kitchen", 2.5, keep=True)
    await asyncio.sleep(2)  # A new subscription alone would bridge two seconds.
    consumer = await start(EXAMPLES / "catch_up.py", tmp_path / "readings.db")
    assert await consumer.readline() == "temp/kitchen 2.5"
    await start("-m", "covey", "keep", "temp/", "--store", tmp_path / "keeper.db")
    assert await consumer.readline(timeout=60) == "temp/kitchen 1.5"


@pytest.mark.integration
@pytest.mark.parametrize("keep", [False, True])
@pytest.mark.parametrize("second_store", ["first.db", "other.db"])
async def test_a_consumer_reports_a_gap_that_no_keeper_can_fill(start, node, tmp_path, second_store, keep):
    for store, value in ("first.db", 1.5), (second_store, 2.5):
        async with node.keeper("temp/", tmp_path / store) as keeper:
            await node.publish("temp/kitchen", value - 1.25)
            await node.publish("temp/kitchen", value, keep=keep)
            await until(lambda: keeper.stored >= 2, timeout=60)
            consumer = await start(EXAMPLES / "catch_up.py", tmp_path / "readings.db")
            await consumer.read_until(f" {value}")
            consumer.send_signal(signal.SIGTERM)
            await consumer.wait()
        assert ("gap: no running keeper" in consumer.errors()) == (store == "other.db")


@pytest.mark.lan
async def test_a_standby_takes_over_and_is_active_too_in_a_partition(lan, secret_file):
    one, two = lan(hosts=2).hosts
    command = [sys.executable, str(EXAMPLES / "standby.py")]
    first = await one.start([*command, "controller-1"], env={"COVEY_SECRET_FILE": secret_file})
    assert await first.readline() == "active"
    second = await two.start([*command, "controller-2"], env={"COVEY_SECRET_FILE": secret_file})
    await second.read_until("standby")
    two.cut()
    assert await second.readline() == "active"
    two.heal()
    assert await second.readline() == "standby"
    first.send_signal(signal.SIGTERM)
    assert await second.readline() == "active"
    assert (await first.finish()).output == ""  # It was active all the time.


@pytest.mark.lan
async def test_a_controller_reloads_its_state_after_a_partition_and_when_it_takes_over(
    lan, secret_file, tmp_path
):
    one, two = lan(hosts=2).hosts
    variables = {"COVEY_SECRET_FILE": secret_file}
    standby = [sys.executable, str(EXAMPLES / "standby.py")]
    command = [sys.executable, "-m", "covey"]

    async def finish(job):
        await two.run([*command, "pub", job, "true", "--retain", "--wait", "60"], env=variables)

    await two.start([*command, "keep", "done/", "--store", str(tmp_path / "done.db")], env=variables)
    first = await one.start([*standby, "controller-1"], env=variables)
    assert await first.readline() == "active"
    second = await two.start([*standby, "controller-2"], env=variables)
    await second.read_until("standby")
    await finish("done/1")

    one.cut()
    assert [await second.readline(), await second.readline()] == ["skipping done/1", "active"]
    await finish("done/2")
    one.heal()
    await first.read_until("skipping done/2")
    await second.read_until("standby")
