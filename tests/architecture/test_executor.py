"""The library stays out of the event loop's executor, which belongs to the program."""

import re
import subprocess
import sys

import pytest

from tests.architecture.tree import modules
from tests.lan.host import environment

BORROWING = re.compile(r"asyncio\.to_thread\(\w|\.run_in_executor\(None|(loop|\(\))\.get(addr|name)info\(")


@pytest.mark.promise("changes")
def test_only_commands_use_the_executor():
    library = {name: path for name, path in modules().items() if not name.startswith("covey.tools")}
    borrowers = [name for name, path in library.items() if BORROWING.search(path.read_text("utf-8"))]
    assert borrowers == [], "use covey.system.threads.to_thread"


LATE_THREAD = """
import asyncio, sys, threading
import covey

async def main():
    covey.Secret.generate().save("secret")
    secret = covey.Secret.load("secret")
    async with (
        covey.Node("server", secret=secret, interface="lo") as server,
        covey.Node("client", secret=covey.Secret.load("secret"), interface="lo") as client,
        await asyncio.start_server(lambda _, writer: writer.close(), "127.0.0.1") as listener,
        server.offer("web", listener.sockets[0].getsockname()[1], check="tcp"),
        server.serve("echo", lambda call: call.value, thread=True),
        server.keeper("t", "kept.db"),
        asyncio.timeout(60),
    ):
        assert await client.call("echo", 1) == 1
        assert await client.find("web")
        await client.keep("t", 2)
        assert [message.value for message in await client.get("t", since=1)] == [2]
        new = covey.Secret.generate()
        new.save("secret", overwrite=True)
        while secret != new:
            await asyncio.sleep(0.01)
    print("done")

def run():
    threading.main_thread().join()
    asyncio.run(main())

threading.Thread(target=run).start()
"""


@pytest.mark.integration
@pytest.mark.skipif(sys.platform != "linux", reason="it names the loopback interface")
def test_a_node_starts_and_works_after_the_main_thread_has_returned(tmp_path):
    command = [sys.executable, "-c", LATE_THREAD]
    done = subprocess.run(
        command, cwd=tmp_path, env=environment(), capture_output=True, text=True, timeout=100
    )
    assert done.stdout == "done\n", done.stderr
    assert "Traceback" not in done.stderr
