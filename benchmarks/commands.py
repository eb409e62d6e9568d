"""Measures the CPU time and the duration of short commands in a secret mesh with one other node.

    python -m benchmarks.commands [--rounds 15]

The floor is a Python program that only imports asyncio, msgspec and the cryptography libraries. Rounds alternate
between the commands, and the table has their medians. Two short programs follow, each with its counterpart: a node that
publishes once, next to an unencrypted zenoh peer, and one request on a blocking REQ socket, next to pyzmq.
"""

import argparse
import os
import resource
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from statistics import median

from covey import Secret
from tests.lan import Host, Lan
from tests.lan.host import environment

_FLOOR = """
import asyncio, logging, uuid, msgspec, nacl.bindings
from cryptography.hazmat.primitives.asymmetric import x25519
from cryptography.hazmat.primitives.ciphers import aead
"""
_SERVER = """
import asyncio, covey

async def main():
    async with covey.Node() as node, node.subscribe("inbox") as inbox:
        await node.publish("state", 1, keep=True)
        async with node.serve("echo", lambda call: call.data), node.offer("web", 80, check="none"):
            print("ready", flush=True)
            async for _ in inbox:
                pass

asyncio.run(main())
"""
_PEER_SERVER = """
import zenoh, zmq

session = zenoh.open(zenoh.Config())
inbox = session.declare_subscriber("inbox", lambda sample: None)
replier = zmq.Context().socket(zmq.REP)
replier.bind("tcp://*:5555")
print("ready", flush=True)
while True:
    replier.send(replier.recv())
"""
_PROGRAMS = {
    "publish once": """
import covey.blocking as covey
with covey.Node() as node:
    node.publish("inbox", 1)
""",
    "publish once, zenoh": """
import zenoh
with zenoh.open(zenoh.Config()) as session:
    session.put("inbox", "1")
""",
    "one request": """
import sys, covey.blocking as covey
with covey.Req() as requester:
    requester.connect(sys.argv[1])
    requester.send(b"1")
    requester.recv()
""",
    "one request, pyzmq": """
import sys, zmq
with zmq.Context() as context, context.socket(zmq.REQ) as requester:
    requester.connect(sys.argv[1])
    requester.send(b"1")
    requester.recv()
""",
}
_COMMANDS = ("pub inbox 1", "get state", "call echo 1", "find web", "peers")
_SETTLING_TIME = 3.0


def _children_cpu_time() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def _measure(host: Host, arguments: list[str]) -> tuple[float, float]:
    """Run Python on a host, and return its CPU time and its duration in seconds."""
    with host.inside():
        used, started = _children_cpu_time(), time.monotonic()
        subprocess.run([sys.executable, *arguments], env=environment(), stdout=subprocess.DEVNULL, check=True)
        return _children_cpu_time() - used, time.monotonic() - started


def _serve(host: Host, program: str, stack: ExitStack) -> None:
    """Start a server that runs until the stack is closed, and wait until it is ready."""
    command = host.command([sys.executable, "-c", program])
    server = stack.enter_context(subprocess.Popen(command, env=environment(), stdout=subprocess.PIPE))
    stack.callback(server.kill)
    assert server.stdout is not None
    server.stdout.readline()


def main() -> None:
    """Print a row for the floor, and one for each command."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--rounds", type=int, default=15, help="default: %(default)s")
    count = max(1, parser.parse_args().rounds)
    programs = {"floor": ["-c", _FLOOR]} | {words: ["-m", "covey", *words.split()] for words in _COMMANDS}
    with Lan(2) as lan, tempfile.TemporaryDirectory() as folder, ExitStack() as stack:
        Secret.generate().save(secret := f"{folder}/secret")
        os.environ.update(COVEY_MESH="commands", COVEY_SECRET_FILE=secret, COVEY_STATE_DIR=folder)
        server, client = lan.hosts
        programs |= {name: ["-c", code, f"tcp://{server.address}:5555"] for name, code in _PROGRAMS.items()}
        _serve(server, _SERVER, stack)
        _serve(server, _PEER_SERVER, stack)
        time.sleep(_SETTLING_TIME)
        rounds = [[_measure(client, one) for one in programs.values()] for _ in range(count)]
    print("| command | CPU time | times the floor | duration |\n| --- | ---: | ---: | ---: |")
    for index, name in enumerate(programs):
        cpu, duration = map(median, zip(*(row[index] for row in rounds), strict=True))
        ratio = median(row[index][0] / row[0][0] for row in rounds)
        print(f"| {name} | {cpu * 1000:.0f} ms | {ratio:.2f} | {duration * 1000:.0f} ms |")


if __name__ == "__main__":
    try:
        main()
    except KeyboardInterrupt:
        sys.exit(130)
