"""Health checks and listeners on Windows. One process tries them all, since it takes seconds to start."""

from tests.lan.host import environment
from tests.lan.program import Program

PROGRAM = r"""
import asyncio, socket, struct, sys
import covey.blocking
from covey.system.servers import start_server, streams
from covey.system.shell import split_command

words = split_command(r' "C:\Program Files\a.exe" -c "raise SystemExit(1)" C:\b\ ')
assert words == [r"C:\Program Files\a.exe", "-c", "raise SystemExit(1)", "C:\\b\\"], words

with covey.blocking.Node(trust="open", interface="lo", discover="beacon") as node:
    with node.offer("web", 9, check=[sys.executable, "-c", "pass"], check_timeout=50) as offer:
        assert offer.is_healthy, offer.problem

async def survive_resets():
    server = await start_server(streams(lambda _, writer: writer.write(b"!")), "127.0.0.1", 0)
    for _ in range(50):
        with socket.create_connection(("127.0.0.1", server.port)) as sock:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("hh", 1, 0))
        await asyncio.sleep(0)
    reader, _ = await asyncio.open_connection("127.0.0.1", server.port)
    assert await reader.read(1) == b"!"
    server.close()

asyncio.run(survive_resets())
"""


async def test_checks_run_and_listeners_survive_resets(windows):
    program = await Program.start([*windows, "-c"], [PROGRAM], environment())
    try:
        done = await program.finish(120)
    finally:
        await program.close()
    assert done.status == 0, done.errors
