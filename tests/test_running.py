"""`covey.run`, in subprocesses."""

import asyncio
import signal
import subprocess
import sys
import uuid

import pytest

import covey
from tests.lan.forking import python_process
from tests.lan.host import environment
from tests.marks import not_on_windows

pytestmark = pytest.mark.newest_python


def run_program(code: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-W", "error", "-c", code]
    return subprocess.run(command, env=environment(), capture_output=True, text=True, check=False)


def test_it_behaves_like_asyncio_run() -> None:
    assert covey.run(asyncio.sleep(0, "result")) == "result"

    async def fail() -> None:
        assert asyncio.get_running_loop().get_debug()
        raise ValueError("mine")

    with pytest.raises(ValueError, match="mine"):
        covey.run(fail(), debug=True)


def test_it_uses_and_closes_the_loop_of_a_factory() -> None:
    loop = asyncio.new_event_loop()

    async def main() -> object:
        return asyncio.get_running_loop()

    assert covey.run(main(), loop_factory=lambda: loop) is loop
    assert loop.is_closed()


@pytest.mark.integration
def test_ctrl_c_closes_what_is_open_and_exits_without_a_traceback() -> None:
    code = """
import covey

async def main():
    async with covey.Pull() as pull:
        await pull.bind("tcp://127.0.0.1:*")
        print("waiting", flush=True)
        try:
            await pull.recv()
        finally:
            print("closing", flush=True)

covey.run(main())
"""
    pipe = subprocess.PIPE
    command = [sys.executable, "-W", "error", "-c", code]
    with subprocess.Popen(command, env=environment(), stdout=pipe, stderr=pipe, text=True) as program:
        assert program.stdout is not None
        assert program.stdout.readline() == "waiting\n"
        program.send_signal(signal.SIGINT)
        assert program.communicate(timeout=30) == ("closing\n", "")
    assert program.returncode == 128 + signal.SIGINT


@pytest.mark.integration
def test_an_interrupt_can_be_caught_and_other_errors_propagate() -> None:
    code = """
import covey, signal

async def main():
    async with covey.Pull() as pull:
        signal.raise_signal(signal.SIGINT)
        await pull.recv()

try:
    covey.run(main())
except KeyboardInterrupt:
    raise ValueError("mine") from None
"""
    done = run_program(code)
    assert done.stderr.endswith("ValueError: mine\n")


@pytest.mark.integration
@pytest.mark.parametrize(
    ("end", "status", "output"), [("covey.run(interrupt())", 130, []), ("1 / 0", 1, ["ZeroDivisionError"])]
)
def test_after_ctrl_c_only_other_errors_reach_a_programs_own_hook(end, status, output):
    code = f"""
import asyncio, atexit, contextlib, covey, signal, sys

async def interrupt():
    signal.raise_signal(signal.SIGINT)
    await asyncio.Event().wait()

atexit.register(print, "cleaned")
sys.excepthook = lambda kind, *_: print(kind.__name__)
with contextlib.suppress(KeyboardInterrupt):
    covey.run(interrupt())
{end}
"""
    done = run_program(code)
    assert (done.returncode, done.stdout.split(), done.stderr) == (status, [*output, "cleaned"], "")


@pytest.mark.integration
def test_sigterm_does_not_replace_a_programs_own_handler_or_reach_forked_children() -> None:
    code = """
import asyncio, covey, multiprocessing, signal, time, warnings

async def fork():
    child = multiprocessing.get_context("fork").Process(target=signal.raise_signal, args=(signal.SIGTERM,))
    with warnings.catch_warnings(action="ignore"):
        child.start()
    child.join()
    return child.exitcode

async def terminate():
    signal.raise_signal(signal.SIGTERM)
    await asyncio.sleep(0.01)
    return "alive"

print(covey.run(fork()))
signal.signal(signal.SIGTERM, lambda *_: print("mine"))
print(covey.run(terminate()))
"""
    assert run_program(code).stdout.split() == ["-15", "mine", "alive"]


@pytest.mark.integration
@not_on_windows("`faulthandler.register` is missing there")
def test_sigterm_does_not_replace_the_handler_of_a_c_library() -> None:
    code = """
import asyncio, covey, faulthandler, signal

async def terminate():
    signal.raise_signal(signal.SIGTERM)
    await asyncio.sleep(0.01)

faulthandler.register(signal.SIGTERM)
covey.run(terminate())
signal.raise_signal(signal.SIGTERM)
"""
    done = run_program(code)
    assert (done.returncode, done.stderr.count("most recent call first")) == (0, 2)


@pytest.mark.integration
@not_on_windows("`faulthandler.register` is missing there")
@pytest.mark.parametrize("when", ["before", "during"])
def test_ctrl_c_reaches_the_handler_of_a_c_library_during_and_after_the_run(when: str) -> None:
    code = f"""
import asyncio, covey, faulthandler, signal

def register(now):
    if now == {when!r}:
        faulthandler.register(signal.SIGINT, chain=True)

async def interrupt():
    register("during")
    signal.raise_signal(signal.SIGINT)
    try:
        await asyncio.Event().wait()
    except asyncio.CancelledError:
        print("cancelled")
        raise

register("before")
for step in (lambda: covey.run(interrupt()), lambda: signal.raise_signal(signal.SIGINT)):
    try:
        step()
    except KeyboardInterrupt:
        print("interrupted")
print(signal.getsignal(signal.SIGINT) is signal.default_int_handler)
"""
    done = run_program(code)
    assert done.stdout.split() == ["cancelled", "interrupted", "interrupted", "True"], done.stderr
    assert done.stderr.count("most recent call first") == 2


@pytest.mark.integration
def test_a_second_sigterm_ends_a_program_that_waits_for_a_thread() -> None:
    code = """
import asyncio, covey, os, signal, time

def stuck():
    for _ in range(200):
        os.kill(os.getpid(), signal.SIGTERM)
        time.sleep(0.2)

covey.run(asyncio.to_thread(stuck))
"""
    assert run_program(code).returncode == -signal.SIGTERM


FLOOD = """
import asyncio, covey, signal, sys
async def main():
    async with covey.Node("robot", **OPTIONS) as node:
        await node.last_words("status", "offline")
        await node.wait_subscribed("status")
        await node.publish("status", "online")
        await asyncio.to_thread(input)
        for _ in range(COUNT):
            await node.publish("data", bytes(SIZE), keep=True)
        signal.raise_signal(signal.SIGTERM)
        await node.forever()
covey.run(main())
"""


@pytest.mark.integration
@pytest.mark.parametrize(
    ("count", "size"), [(400, 100_000), (25_000, 1000)], ids=["long queue", "full queue"]
)
@pytest.mark.parametrize("never_blocks", [None], ids=["blocks"])
def test_last_words_reach_a_subscriber_that_is_behind(count, size, loopback):
    options = {"mesh": f"behind-{uuid.uuid4().hex}", "interface": loopback}
    code = FLOOD.replace("OPTIONS", repr(options)).replace("COUNT", str(count)).replace("SIZE", str(size))

    async def watch(robot):
        async with (
            covey.Node("watchdog", **options) as node,
            node.subscribe() as messages,
            asyncio.timeout(60),
        ):
            assert (await anext(messages)).value == "online"
            robot.communicate(b"\n")  # This blocks the event loop until the robot has left.
            while (message := await anext(messages)).topic != "status":
                pass
            return message.value

    with subprocess.Popen([sys.executable, "-c", code], env=environment(), stdin=subprocess.PIPE) as robot:
        try:
            assert asyncio.run(watch(robot)) == "offline"
        finally:
            robot.kill()


ASYNC = """
import asyncio, covey, os, signal, sys
async def main():
    async with covey.Node("robot", **OPTIONS) as node:
        await node.last_words("failure", "")
        await node.last_words("status", "", always=True)
        await node.wait_subscribed("status")
        END
        await asyncio.sleep(60)
covey.run(main())
"""
OPENED = """
import covey.blocking as covey
node = covey.Node("robot", **OPTIONS).open()
node.last_words("failure", "")
node.last_words("status", "", always=True)
node.wait_subscribed("status")
END
"""


@pytest.mark.integration
@pytest.mark.parametrize(
    ("program", "end", "status", "has_failed"),
    [
        (ASYNC, "return", 0, False),
        (ASYNC, "sys.exit(0)", 0, False),
        (ASYNC, "os.kill(os.getpid(), signal.SIGINT)", 130, False),
        (ASYNC, "os.kill(os.getpid(), signal.SIGTERM)", 143, True),
        (ASYNC, "sys.exit('the motor has failed')", 1, True),
        (OPENED, "pass", 0, False),
        (OPENED, "1 / 0", 1, True),
    ],
    ids=lambda value: {ASYNC: "async", OPENED: "opened"}.get(value),
)
async def test_every_exit_says_goodbye_and_only_a_failure_publishes_all_last_words(
    program, end, status, has_failed, loopback
):
    options = {"mesh": f"exits-{uuid.uuid4().hex}", "interface": loopback}
    code = program.replace("OPTIONS", repr(options)).replace("END", end)
    async with covey.Node("watchdog", **options) as node, node.subscribe() as words:
        events = node.events()
        # The order of the handlers that close a node at exit depends on the imports, so it needs a new interpreter.
        python = [sys.executable, "-B"] if program is OPENED else [sys.executable]
        command = [*python, "-c", f"import warnings; warnings.simplefilter('error')\n{code}"]
        async with python_process(command, environment()) as robot:
            assert await robot.wait() == status
        while not isinstance(event := await anext(events), covey.Exited):
            pass
        assert event.reason == "goodbye"
        expected = ["failure", "status"] if has_failed else ["status"]
        assert [(await anext(words)).topic for _ in expected] == expected
