"""A program to freeze. It uses everything that covey imports lazily, and prints a line for each part.

Without the argument `program`, it does nothing, and the next script of the executable runs.
"""

import asyncio
import sys

import covey
import covey.blocking
import covey.pyzmq

ENDPOINTS = (
    "tcp://127.0.0.1:*",
    "ipc://*",
    "inproc://here",
    "udp://127.0.0.1:*",
    "epgm://lo;239.192.1.1:5599",
)


async def main() -> None:
    """Connect two nodes in a secret mesh, and bind to every kind of endpoint."""
    options = {"mesh": "lab", "secret": covey.Secret.generate(), "interface": "lo"}
    async with (
        covey.Node("one", **options) as one,
        covey.Node("other", **options) as other,
        other.subscribe("temp") as readings,
    ):
        await one.publish("temp", 21.5, keep=True)
        print("received", (await anext(readings)).value)
    for endpoint in ENDPOINTS:
        kind = covey.Dish if "udp" in endpoint else covey.Sub
        async with kind() as socket:
            print("bound", (await socket.bind(endpoint)).partition(":")[0])


if sys.argv[1:] == ["program"]:
    covey.pyzmq.install()
    import zmq

    asyncio.run(main())
    with covey.blocking.Pair() as pair:
        pair.bind("tcp://127.0.0.1:*")
        print("blocking")
    with zmq.Context() as context, context.socket(zmq.PULL) as pull, context.socket(zmq.PUSH) as push:
        push.connect(f"tcp://127.0.0.1:{pull.bind_to_random_port('tcp://127.0.0.1')}")
        push.send(b"by pyzmq")
        print(pull.recv().decode())
    sys.exit()
