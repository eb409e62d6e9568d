"""The status page in a real browser, while real programs on several hosts crash, restart and lose their machines."""

import asyncio
import os
import signal
import sys
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import pytest

from tests.lan.doctor import COVEY
from tests.security.roster.helpers import mesh_of, save
from tests.tools.web.browser import Browser, running_chromium
from tests.tools.web.test_page import TOO_WIDE, shows, text

pytestmark = [pytest.mark.lan, pytest.mark.interop, pytest.mark.xdist_group("chromium")]
PROGRAM = """
import signal, sys, threading, time
import covey.blocking as covey

signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
name, topic = sys.argv[1:]
def publish():
    while True:
        node.publish(topic, [1.5, 2.25])
        time.sleep(0.3)

with covey.Node(name or None) as node:
    threading.Thread(target=publish, daemon=True).start()
    node.wait_for_peers(1)
    print("ready", flush=True)
    raise RuntimeError(input())
"""
BLOCKER = """
import asyncio, time, covey

async def main():
    async with covey.Node("sensor") as node:
        await asyncio.sleep(2)
        while True:
            await node.publish("temp", 1)
            await asyncio.sleep(1)
            time.sleep(3)

covey.run(main())
"""
ENDINGS = {
    "left-open": "node = covey.blocking.Node(name).open(); node.wait_for_peers(1); 1 / 0",
    "finally": """
node = covey.blocking.Node(name).open()
try:
    node.wait_for_peers(1); 1 / 0
finally:
    node.close()
""",
    "atexit": "node = covey.blocking.Node(name).open(); atexit.register(node.close); node.wait_for_peers(1); 1 / 0",
    "task-group": """
async def fail():
    1 / 0
async def main():
    async with asyncio.TaskGroup() as group, covey.Node(name) as node:
        await node.wait_for_peers(1)
        group.create_task(fail())
        await node.forever()
covey.run(main())
""",
}
TROUBLES = "[...document.querySelectorAll('.trouble .name')].map((one) => one.innerText)"
MACHINES = "[...document.querySelectorAll('.machine h2')].map((one) => one.innerText)"


@pytest.fixture(scope="module")
def devtools_port():
    with running_chromium() as port:
        yield port


@pytest.fixture
async def browser(devtools_port):
    async with Browser(devtools_port) as tabs:
        yield tabs


async def copy(reader, writer):
    with suppress(OSError):
        while data := await reader.read(1 << 16):
            writer.write(data)
    writer.close()


@asynccontextmanager
async def agent_on(host, env=None):
    """Run an agent with a page on a host, and yield it with a URL that leads there from the test's own loopback."""
    agent = await host.start([*COVEY, "agent", "--name", "agent", "--http", "8670"], env=env)
    await agent.read_until("started")
    tunnels = []

    async def tunnel(reader, writer):
        tunnels.append(asyncio.current_task())
        with host.socket() as inner:
            inner.setblocking(False)
            try:
                await asyncio.get_running_loop().sock_connect(inner, ("127.0.0.1", 8670))
                inner_reader, inner_writer = await asyncio.open_connection(sock=inner.dup())
                try:
                    await asyncio.gather(copy(reader, inner_writer), copy(inner_reader, writer))
                finally:
                    inner_writer.close()
            finally:
                writer.close()

    server = await asyncio.start_server(tunnel, "127.0.0.1", 0)
    try:
        yield agent, f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/"
    finally:
        server.close()
        for task in tunnels:
            task.cancel()
        await asyncio.gather(*tunnels, return_exceptions=True)


async def start(host, name="", topic="log"):
    program = await host.start([sys.executable, "-c", PROGRAM, name, topic])
    await program.read_until("ready")
    return program


async def keep_picture(page, name):
    """Save a screenshot in the folder that PAGE_PICTURES names, for a look at the layout."""
    if folder := os.environ.get("PAGE_PICTURES"):
        await page.picture(Path(folder) / f"{name}.png")


async def test_only_a_restart_on_the_same_machine_clears_a_crash(lan, browser):
    first, second, third = lan(3).hosts
    async with agent_on(first) as (agent, url):
        for name in ("", "worker"):
            program = await start(second, name)
            await agent.read_until("entered")
            await asyncio.sleep(0.3)
            program.kill()
            await agent.read_until("exited")

        # No page has been open so far.
        page = await browser.open(url)
        await asyncio.gather(start(second, "", "log/"), start(third), start(third, "worker"))
        await shows(page, "#verdict", "4 of 6 nodes are healthy")
        assert await page.run(MACHINES) == [first.name, second.name, third.name]
        await start(second)
        await shows(page, "#verdict", "5 of 6 nodes are healthy")
        assert await page.run(TROUBLES) == ["worker"]
        await start(second, "worker", "other")
        await shows(page, "#verdict", "All 6 nodes are healthy")
        assert page.errors == []


async def test_only_an_exception_is_a_failure_and_one_page_can_dismiss_it(lan, browser):
    first, second = lan(2).hosts
    async with agent_on(first) as (agent, url):
        page = await browser.open(url, 390, 800)
        failing, terminated, interrupted = [await start(second, name) for name in ("thermometer", "a", "b")]
        await shows(page, "#verdict", "All 4 nodes are healthy")
        assert (await second.run([*COVEY, "call", "missing", "--wait", "0.5"], check=False)).status
        terminated.terminate()
        interrupted.send_signal(signal.SIGINT)
        await failing.write("the sensor is gone\n")
        assert "thermometer" in await agent.read_until("failed")
        await shows(page, "#verdict", "1 of 2 nodes are healthy")
        metrics = await page.run("fetch('metrics').then((answer) => answer.text())")
        assert "covey_peer_failures_total 1.0" in metrics
        assert (
            f'covey_peers_lost{{machine="{second.name}",name="thermometer",reason="failed"}} 1.0' in metrics
        )

        await page.run("document.querySelector('.trouble').click()")
        await shows(page, "#detail", "Read the traceback")
        await keep_picture(page, "failed")
        assert await page.run(TOO_WIDE) == []
        await page.run("document.querySelector('.dismiss').click()")
        await shows(page, "#verdict", "No other nodes yet")
        page.loaded.clear()
        await page.do("Page.reload")
        await page.loaded.wait()
        await shows(page, "#verdict", "No other nodes yet")
        await keep_picture(page, "dismissed")
        other = await browser.open(f"{url}#events")
        await shows(other, "#troubles", "thermometer")
        await shows(other, "tbody", "died of an exception")
        await keep_picture(other, "events")


async def test_an_exception_is_a_failure_even_if_it_leaves_no_block_of_the_node(lan, browser):
    first, second = lan(2).hosts
    async with agent_on(first) as (agent, url):
        page = await browser.open(url)
        for name, code in ENDINGS.items():
            program = f"import asyncio, atexit, covey.blocking\nname = {name!r}\n{code}"
            await second.start([sys.executable, "-B", "-c", program])
            assert f"{name} (failed" in await agent.read_until("exited")
        await shows(page, "#verdict", f"1 of {len(ENDINGS) + 1} nodes are healthy")


async def test_the_headline_names_the_machine_that_has_lost_its_link(lan, browser):
    first, second, third = lan(3).hosts
    async with agent_on(first) as (_, url):
        await asyncio.gather(start(second, "camera"), start(second, "planner"), start(third, "pump"))
        page = await browser.open(url, 390, 800)
        await shows(page, "#verdict", "All 4 nodes are healthy")
        second.cut(carrier=True)
        await shows(page, "#troubles", "gone")
        await shows(page, "#verdict", f"{second.name} is unreachable. 2 of 4 nodes are healthy.")
        await keep_picture(page, "unreachable")
        second.heal()
        await shows(page, "#verdict", "All 4 nodes are healthy")

        first.cut(carrier=True)
        await page.run("location.hash = 'nodes'")
        await shows(page, "#verdict", "The state of 3 nodes is unknown")
        await page.until("/unknown for ([6-9]|\\d\\d) s/.test(document.querySelector('tbody').innerText)")
        assert (await text(page, "#verdict")).startswith(
            "The agent's machine is cut off: eth0 has no link. The"
        )
        assert await page.run(TROUBLES) == []
        assert await page.run(TOO_WIDE) == []
        await keep_picture(page, "cut-off")
        await page.run("location.hash = 'events'")
        await shows(page, "tbody", "the agent is cut off")
        await page.run("location.hash = 'interfaces'")
        await shows(page, "tbody", "has no link")
        first.heal()
        await shows(page, "#verdict", "All 4 nodes are healthy")


async def test_a_publisher_that_blocks_has_one_steady_state(lan, browser):
    first, second = lan(2).hosts
    async with agent_on(first) as (_, url):
        page = await browser.open(url)
        await second.start([sys.executable, "-c", BLOCKER])
        await shows(page, "#troubles", "blocks for seconds")
        for _ in range(16):
            await asyncio.sleep(0.5)
            assert "blocks for seconds" in await text(page, "#troubles")


async def test_a_crash_loop_stays_marked_while_its_program_runs(lan, browser):
    first, second = lan(2).hosts
    async with agent_on(first) as (agent, url):
        for _ in range(3):
            await (await start(second, "pump")).write("the valve is stuck\n")
            await agent.read_until("failed")
        page = await browser.open(url)
        await shows(page, "#troubles", "failed 3 times")
        await page.run("document.querySelector('.trouble').click()")
        await shows(page, "#detail", "only while a page is open")
        await start(second, "pump")
        await shows(page, "#detail", "running, but failed 3 times")
        await shows(page, "#verdict", "1 of 2 nodes are healthy")
        await keep_picture(page, "crash-loop")
        metrics = await page.run("fetch('metrics').then((answer) => answer.text())")
        assert f'covey_crash_loop_failures{{machine="{second.name}",name="pump"}} 3.0' in metrics
        assert page.errors == []


async def test_a_removal_raises_no_alarm_and_the_removed_machine_says_how_to_return(lan, browser, tmp_path):
    names = "office", "cellar"
    office, cellar = lan(names).hosts
    homes = {
        name: {"COVEY_SYSTEM_DIR": str(tmp_path / name), "XDG_CONFIG_HOME": str(tmp_path)} for name in names
    }
    for name, listing in zip(names, mesh_of(*names), strict=True):
        (tmp_path / name).mkdir()
        await asyncio.to_thread(save, listing, tmp_path / name / "covey")
    async with (
        agent_on(office, homes["office"]) as (agent, office_url),
        agent_on(cellar, homes["cellar"]) as (_, cellar_url),
    ):
        staying = await browser.open(office_url)
        await shows(staying, "#verdict", "All 2 nodes are healthy")
        await office.run([*COVEY, "remove", "cellar", "--yes"], env=homes["office"])
        assert "cellar was removed" in await agent.read_until("removed")
        await shows(staying, "#note", "cellar was removed")
        assert await staying.run(TROUBLES) == []
        assert await staying.run("document.querySelector('#light.silent')") is None
        await keep_picture(staying, "removed-other")
        removed = await browser.open(cellar_url, 390, 800)
        await shows(removed, "#verdict", "This machine was removed")
        await shows(removed, "#note", "sudo covey join CODE --system")
        assert await removed.run(TROUBLES) == []
        await keep_picture(removed, "removed-self")
        assert staying.errors == removed.errors == []
