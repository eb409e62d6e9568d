"""A seeded pyzmq program for `test_differential.py`, which prints what each peer has received.

    python random_program.py SEED

Its trace does not depend on timing, so every backend must print the same. A message that never arrives ends it with an
error. No step is followed by other traffic, which would wake a socket that has missed an event.
"""

import asyncio
import json
import random
import sys
import time

import zmq
import zmq.asyncio

TIMEOUT = 20
rng = random.Random(int(sys.argv[1]))
context = zmq.Context()
async_context = zmq.asyncio.Context.shadow(context)


def compute(seconds):
    time.sleep(seconds)


def bound(socket, transport):
    socket.bind(f"inproc://{id(socket)}" if transport == "inproc" else "tcp://127.0.0.1:*")
    return socket.last_endpoint.decode()


def client_of(endpoint):
    client = context.socket(zmq.DEALER)
    client.rcvtimeo = 1000 * TIMEOUT
    client.connect(endpoint)
    return client


async def serve_in_tasks(transport):
    """A ROUTER answers each request in a task, during whose computation a later client asks."""
    server = async_context.socket(zmq.ROUTER)
    endpoint = bound(server, transport)
    clients, tasks, trace = [client_of(endpoint)], [], []

    async def answer(peer, name, parts):
        if name == b"first":
            await asyncio.sleep(0.02)  # The receiver goes back to waiting.
            clients[-1].send_multipart([b"second", parts])
            compute(0.03)
        for part in range(int(parts)):
            await server.send_multipart([peer, b"%s %d" % (name, part)])

    async def receive():
        while True:
            if polls:
                await server.poll()
            tasks.append(asyncio.create_task(answer(*await server.recv_multipart())))

    def replies(client, count):
        return [client.recv().decode() for _ in range(count)]

    polls = rng.random() < 0.5
    receiver = asyncio.create_task(receive())
    for _ in range(3):
        clients.append(await asyncio.to_thread(client_of, endpoint))
        clients[-1].send_multipart([b"hello", b"1"])
        trace.append(await asyncio.to_thread(replies, clients[-1], 1))
        asker, parts = rng.choice(clients[:-1]), rng.randint(2, 5)
        asker.send_multipart([b"first", b"%d" % parts])
        trace += [await asyncio.to_thread(replies, client, parts) for client in (asker, clients[-1])]
    receiver.cancel()
    return trace


async def send_from_tasks(transport):
    """Several tasks share a PUSH, and some compute first."""
    source, sink = async_context.socket(zmq.PUSH), async_context.socket(zmq.PULL)
    source.connect(bound(sink, transport))
    plans = [(rng.choice([0, 0, 0.002]), rng.choice([1, 3, 60])) for _ in range(8)]
    await source.send(b"hello")
    await sink.recv()

    async def report(name, seconds, count):
        compute(seconds)
        for number in range(count):
            await source.send(b"%d %d" % (name, number))

    await asyncio.gather(*(report(name, *plan) for name, plan in enumerate(plans)))
    return [
        (await asyncio.wait_for(sink.recv(), TIMEOUT)).decode() for _, count in plans for _ in range(count)
    ]


def receive_or_none(socket):
    try:
        return socket.recv(zmq.NOBLOCK)
    except zmq.Again:
        return None


def poll_without_waiting(transport):
    """A main loop checks a PULL without ever waiting, while further peers connect."""
    hub, poller = context.socket(zmq.PULL), zmq.Poller()
    endpoint = bound(hub, transport)
    poller.register(hub, zmq.POLLIN)
    check = rng.choice(
        [
            lambda: hub.poll(0) and hub.recv(),
            lambda: poller.poll(0) and hub.recv(),
            lambda: receive_or_none(hub),
        ]
    )
    peers, trace = [], []
    for number in range(3):
        peers.append(context.socket(zmq.PUSH))
        peers[-1].connect(endpoint)
        peers[-1].send(b"%d" % number + bytes(rng.choice([0, 100, 1_000_000])))
        deadline = time.monotonic() + TIMEOUT
        while not (message := check()):
            assert time.monotonic() < deadline, f"peer {number} was not heard"
            time.sleep(0.0002)
        trace.append([message[0], len(message)])
        if zmq.backend.Socket.__module__.startswith("covey"):
            # Otherwise its helper thread would step in whenever a busy machine stops this thread.
            hub.core.loop.tick = 3600
        assert not any(check() for _ in range(2000))
    return trace


async def main():
    transports = rng.sample(["inproc", "tcp"], 2)
    trace = [await step(transport) for transport in transports for step in (serve_in_tasks, send_from_tasks)]
    print(json.dumps([*trace, poll_without_waiting("tcp")]))


asyncio.run(main())
