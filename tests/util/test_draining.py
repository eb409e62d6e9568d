"""Every kind of provider, gateway and callback lets running work finish when it gets SIGTERM, or says that it did not.

The work creates the file `started`, waits for the file `released`, and returns more than the kernel can buffer.
"""

import asyncio
import json
import sys
import uuid
from contextlib import AsyncExitStack, suppress
from functools import partial

import aiohttp
import pytest

import covey
from covey.util.draining import drain
from tests.lan.forking import python_process
from tests.mqtt.helpers import Client
from tests.ports import free_port
from tests.tools.cli import covey_command, covey_environment
from tests.waiting import TIMEOUT, until

pytestmark = pytest.mark.usefixtures("open_mesh")

SIZE = 12_000_000
SCRIPT = f"touch started; until [ -e released ]; do sleep 0.02; done; head -c {SIZE} /dev/zero"
PRELUDE = f"""
import asyncio, os, signal, sys, time
import covey, covey.blocking
options, drain = dict(mesh=sys.argv[1], interface=sys.argv[2]), float(sys.argv[3])

def wait_for_signal():
    while True:  # Python does not notice a signal that arrives just before a sleep until that has ended.
        time.sleep(0.02)

def work(_):
    open("started", "w").close()
    while not os.path.exists("released"):
        time.sleep(0.02)
    return bytes({SIZE})

async def work_async(_):
    open("started", "w").close()
    while not os.path.exists("released"):
        await asyncio.sleep(0.02)
    return bytes({SIZE})

def callback(message):
    node.publish("result", work(message), wait=True)
    node.flush()

async def callback_async(message):
    await node.publish("result", await work_async(message), wait=True)
    await node.flush()
"""
ASYNC_WITH = """
async def main():
    global node
    async with covey.Node(**options) as node, {}:
        await node.forever()
covey.run(main())
"""
ASYNC_LEAVING = """
async def main():
    global node
    async with covey.Node(**options) as node:
        await {}.__aenter__()
        await node.forever()
covey.run(main())
"""
BLOCKING_WITH = """
signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
with covey.blocking.Node(**options) as node, {}:
    wait_for_signal()
"""
BLOCKING_OPEN = """
signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
node = covey.blocking.Node(**options).open()
opened = {}.open()
wait_for_signal()
"""


class Scene:
    """The process that is stopped, and a node that stays. Each kind starts the work, and returns how to get its result.

    A failure that was properly reported has the result None.
    """

    def __init__(self, stack, node, interface, folder, drain_time):
        self.stack = stack
        self.node = node
        self.interface = interface
        self.folder = folder
        self.drain_time = str(drain_time)
        self.process = None

    async def start(self, *command):
        self.process = await self.stack.enter_async_context(
            python_process(command, covey_environment(), stderr=asyncio.subprocess.PIPE, cwd=self.folder)
        )

    async def start_program(self, text):
        # The order of the handlers that close a node at exit depends on the imports, so this needs a new interpreter.
        is_closed_at_exit = ".open()" in text
        python = [sys.executable, "-B"] if is_closed_at_exit else [sys.executable]
        await self.start(*python, "-c", PRELUDE + text, self.node.mesh, self.interface, self.drain_time)

    async def start_command(self, verb, *words, ready=b""):
        options = ("--mesh", self.node.mesh, "--interface", self.interface, "--drain", self.drain_time)
        await self.start(*covey_command(verb, *options, *words))
        if ready:
            await self.process.stderr.readuntil(ready)

    async def start_broker(self):
        port = free_port()
        await self.start_command("mqtt", "--no-announce", "--port", str(port), ready=b"can connect")
        client = await Client.connect(port, "device")
        self.stack.callback(client.abort)
        return client

    async def work(self, _call=None):
        (self.folder / "started").touch()
        await until((self.folder / "released").exists)
        return bytes(SIZE)

    def spawn(self, coroutine):
        task = asyncio.create_task(coroutine)
        self.stack.push_async_callback(drain, "the test", [task], 0)
        return task

    async def call(self):
        async def call():
            try:
                return await self.node.call("work", timeout=TIMEOUT)
            except covey.ProviderGone:
                return None

        await self.node.wait_for_service("work", timeout=TIMEOUT)
        calling = self.spawn(call())
        return lambda: calling


async def service(program, arguments, scene):
    await scene.start_program(program.format(f"node.serve('work', {arguments}, drain=drain)"))
    return await scene.call()


async def callback(program, function, scene):
    results = await scene.stack.enter_async_context(scene.node.subscribe("result"))
    await scene.node.publish("work", 1, keep=True)
    await scene.start_program(program.format(f"node.subscribe('work').on_message({function}, drain=drain)"))

    async def result():
        if not (scene.folder / "released").exists():
            return None
        return (await asyncio.wait_for(anext(results), TIMEOUT)).data

    return result


async def served_program(scene):
    await scene.start_command("serve", "work", "--", "sh", "-c", SCRIPT)
    return await scene.call()


async def served_stream(scene):
    async def read():
        with suppress(covey.ProviderGone):
            return b"".join([item async for item in scene.node.stream("work", timeout=TIMEOUT)])

    await scene.start_command("serve", "work", "--stream", "--", "sh", "-c", f"echo; {SCRIPT}")
    await scene.node.wait_for_service("work", timeout=TIMEOUT)
    reading = scene.spawn(read())
    return lambda: reading


async def program_of_an_agent(scene):
    (scene.folder / "agent.toml").write_text(f'[serve]\nwork = ["sh", "-c", "{SCRIPT}"]\n')
    await scene.start_command(
        "agent", "--config", "agent.toml", "--http", str(free_port()), "--api", ready=b"shown at"
    )
    return await scene.call()


async def mqtt_provider(scene):
    async def answer():
        topic, _, _ = await client.message()
        client.publish("$answer/" + topic.rpartition("/")[2], await scene.work())

    client = await scene.start_broker()
    await client.subscribe("$serve/work/+")
    scene.spawn(answer())
    return await scene.call()


async def mqtt_caller(scene):
    await scene.stack.enter_async_context(scene.node.serve("work", scene.work, drain=0))
    client = await scene.start_broker()
    await client.subscribe("$answer/+", "$error/+")
    await scene.node.wait_for_peers(1, timeout=TIMEOUT)
    client.publish("$call/work/1", b"")

    async def result():
        topic, payload, _ = await client.message()
        return None if topic == "$error/1" else payload

    return result


async def post(scene, handler):
    await scene.stack.enter_async_context(scene.node.serve("work", handler, drain=0))
    port = free_port()
    await scene.start_command("agent", "--http", str(port), "--api", ready=b"shown at")
    await scene.node.wait_for_peers(1, timeout=TIMEOUT)
    session = await scene.stack.enter_async_context(aiohttp.ClientSession())
    return scene.spawn(session.post(f"http://127.0.0.1:{port}/services/work"))


async def http_caller(scene):
    posting = await post(scene, scene.work)

    async def result():
        async with await posting as response:
            return None if response.status == 502 else await response.read()

    return result


async def http_caller_of_a_stream(scene):
    async def items(_call):
        yield "first"
        yield (await scene.work()).replace(b"\0", b"x")

    posting = await post(scene, items)

    async def result():
        async with await posting as response:
            last = json.loads((await response.read()).rpartition(b"data: ")[2])
        return None if last.get("error") == "ProviderGone" else last["value"].encode().replace(b"x", b"\0")

    return result


KINDS = {
    "async service": partial(service, ASYNC_WITH, "work_async"),
    "service in a thread of a node that leaves": partial(service, ASYNC_LEAVING, "work, thread=True"),
    "blocking service": partial(service, BLOCKING_WITH, "work"),
    "blocking service with open": partial(service, BLOCKING_OPEN, "work"),
    "async callback": partial(callback, ASYNC_WITH, "callback_async"),
    "async callback of a node that leaves": partial(callback, ASYNC_LEAVING, "callback_async"),
    "blocking callback": partial(callback, BLOCKING_WITH, "callback"),
    "blocking callback with open": partial(callback, BLOCKING_OPEN, "callback"),
    "covey serve": served_program,
    "covey serve --stream": served_stream,
    "covey agent": program_of_an_agent,
    "MQTT provider": mqtt_provider,
    "MQTT caller": mqtt_caller,
    "HTTP caller": http_caller,
    "HTTP caller of a stream": http_caller_of_a_stream,
}


@pytest.fixture
def never_blocks():
    """The tests use small files in the event loop."""


@pytest.mark.integration
@pytest.mark.parametrize("is_in_time", [True, False], ids=["in time", "too late"])
@pytest.mark.parametrize("kind", KINDS)
async def test_running_work_finishes_after_sigterm_or_is_reported(kind, is_in_time, loopback, tmp_path):
    async with covey.Node(mesh=uuid.uuid4().hex, interface=loopback) as node, AsyncExitStack() as stack:
        scene = Scene(stack, node, loopback, tmp_path, drain_time=TIMEOUT if is_in_time else 0.05)
        result = await KINDS[kind](scene)
        await until((tmp_path / "started").exists)
        scene.process.terminate()
        if is_in_time:
            await asyncio.sleep(0.3)
            (tmp_path / "released").touch()
            await asyncio.sleep(0.3 if "caller" in kind else 0)  # A client may be slow to read its answer.
            assert await result() == bytes(SIZE)
        else:
            assert await result() is None
        log = (await asyncio.wait_for(scene.process.stderr.read(), TIMEOUT)).decode()
        assert await scene.process.wait() in (0, 143)
        assert log.count("cancels 1 of its calls after") == (0 if is_in_time else 1), log
        assert "Traceback" not in log


async def test_a_cancelled_drain_cancels_the_calls_at_once_and_waits_for_them(caplog):
    call = asyncio.create_task(asyncio.Event().wait())
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(0):
            await drain("the test", [call], float("inf"))
    assert call.cancelled()
    assert not caplog.text
