"""Forks while covey works in other threads."""

import subprocess
import sys

import pytest

from tests.lan.host import environment

FORKS = '''
import asyncio, logging, os, random, signal, sys, threading, time
import covey.blocking

logging.basicConfig(level=logging.DEBUG)
OPTIONS = {"secret": covey.Secret.generate(), "interface": "lo"}
blocking_node = covey.blocking.Node


def start_blocking():
    return [blocking_node(**OPTIONS).open() for _ in range(2)]


def start_asyncio():
    async def main():
        async with covey.Node(**OPTIONS) as node, covey.Node(**OPTIONS):
            await node.forever()

    threading.Thread(target=asyncio.run, args=(main(),), daemon=True).start()


def check_child(uses_a_node):
    """Opening a node takes too long to do it in every child. It would hang on a module that is half imported."""
    signal.alarm(100)
    logging.info("child")
    for name, module in list(sys.modules.items()):
        if getattr(getattr(module, "__spec__", None), "_initializing", False):
            sys.exit(f"{name} was being imported")
    if uses_a_node:
        with blocking_node(secret=covey.Secret.generate(), interface="lo") as node:
            with node.subscribe("topic", own=True) as messages:
                node.publish("topic", 1)
                assert messages.next(timeout=60).value == 1


moments = random.Random(1)
nodes = globals()[sys.argv[1]]()
children, forks = [], int(sys.argv[2])
for number in range(forks):
    time.sleep(moments.expovariate(forks))  # They spread over a second, in which the nodes import their modules.
    if (child := os.fork()) == 0:
        try:
            check_child(uses_a_node=number % 50 == 10)
        except BaseException as error:
            print(repr(error), flush=True)
        os._exit(0)
    children.append(child)
print({os.waitpid(child, 0)[1] for child in children}, flush=True)
os._exit(0)
'''


@pytest.mark.integration
@pytest.mark.parametrize("start", ["start_blocking", "start_asyncio"])
@pytest.mark.parametrize("forks", [40, pytest.param(200, marks=pytest.mark.repetition)])
def test_a_fork_is_safe_at_seeded_moments_after_a_node_starts(start, forks):
    # An option gives the program a new interpreter, which has yet to import the modules.
    options = ["-W", "ignore"]
    if start == "start_asyncio":
        # The program's own thread then writes the log, and a fork can leave Python's buffer locked in the child.
        options.append("-u")
    command = [sys.executable, *options, "-c", FORKS, start, str(forks)]
    done = subprocess.run(command, env=environment(), capture_output=True, text=True, timeout=200)
    assert done.stdout == "{0}\n", done.stderr[-2000:]
