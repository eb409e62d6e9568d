"""A publisher or several subscribers of a busy topic, driven by JSON lines. Each line is answered with their state.

Argument: a JSON object with `subscribers` (0 for the publisher), and further arguments of the nodes.
Credentials come from the environment.
"""

import asyncio
import json
import logging
import sys
import time
from contextlib import AsyncExitStack

import covey
from tests.lan.unprivileged import limit_socket_buffers
from tests.mesh.topics.multicast.patience import be_patient

MARKER = b"clear text of a frame"


def payload(number, size):
    return (f"{number} ".encode() + MARKER).ljust(size, b".")


async def requests():
    while line := await asyncio.to_thread(sys.stdin.readline):
        yield json.loads(line)


class Publisher:
    def __init__(self, node):
        self.node = node
        self.published = 0
        self.streaming = None

    async def publish(self, size):
        number = self.published
        self.published += 1
        await self.node.publish("cam/frames", payload(number, size))

    async def stream(self, size, rate):
        due = time.monotonic()
        while True:
            await self.publish(size)
            due += 1 / rate
            await asyncio.sleep(due - time.monotonic())

    async def handle(self, request):
        if self.streaming and self.streaming.done():
            self.streaming.result()
        if "subscribers" in request:
            await self.node.wait_subscribed("cam/frames", request["subscribers"], timeout=60)
        if "stream" in request:
            if self.streaming:
                self.streaming.cancel()
            self.streaming = request["stream"] and asyncio.create_task(self.stream(*request["stream"]))
        for _ in range(request.get("burst", 0)):
            await self.publish(request["size"])

    def state(self, traffic):
        counters = self.node.statistics()
        return {
            "published": self.published,
            "multicast": counters.multicast_subscribers,
            "reported": {topic.topic: topic.multicast_subscribers for topic in traffic.topics()},
            "errors": counters.unexpected_errors,
        }


async def publish(options):
    async with covey.Node.from_environment("camera", **options) as node, node.traffic("cam/") as traffic:
        publisher = Publisher(node)
        async for request in requests():
            await publisher.handle(request)
            print(json.dumps(publisher.state(traffic)), flush=True)
            if request.get("then") == "exit":
                break


class Subscriber:
    def __init__(self, node, subscription):
        self.node = node
        self.subscription = subscription
        self.received = 0
        self.last = -1
        self.wrong = 0

    async def read(self):
        async for message in self.subscription:
            number, rest = message.data.split(b" ", 1)
            is_intact = rest.rstrip(b".") == MARKER and message.sender.name == "camera"
            self.wrong += not is_intact or int(number) <= self.last
            self.received += 1
            self.last = int(number)

    def state(self):
        counters = self.node.statistics()
        return {
            "received": self.received,
            "last": self.last,
            "wrong": self.wrong + counters.unexpected_errors,
            "missed": self.subscription.missed,
            "tampering": counters.offences.get("tampering", 0),
        }


async def subscribe(count, options):
    async with AsyncExitStack() as stack:
        subscribers = []
        for _ in range(count):
            node = await stack.enter_async_context(covey.Node.from_environment("viewer", **options))
            subscribers.append(Subscriber(node, await stack.enter_async_context(node.subscribe("cam/"))))
            stack.callback(asyncio.create_task(subscribers[-1].read()).cancel)
        async for _ in requests():
            print(json.dumps({"nodes": [subscriber.state() for subscriber in subscribers]}), flush=True)


if __name__ == "__main__":
    limit_socket_buffers()
    be_patient()
    logging.basicConfig(format="%(created).2f %(name)s %(message)s")
    logging.getLogger("covey.mesh.topics.multicast").setLevel(logging.DEBUG)
    logging.getLogger("covey.mesh.peers.directory").setLevel(logging.ERROR)  # The viewers share a name.
    arguments = json.loads(sys.argv[1])
    number = arguments.pop("subscribers")
    asyncio.run(subscribe(number, arguments) if number else publish(arguments))
