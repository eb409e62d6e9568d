"""A program that publishes and subscribes through covey or through an MQTT broker, driven by JSON lines.

`topic_peer.py covey NAME` or `topic_peer.py mqtt NAME`; more arguments are topic and text of its last words.
Requests: `publish` (topic, text, keep), `forget` (topic), `subscribe` (pattern), `leave`.
"""

from __future__ import annotations

import asyncio
import json
import sys
import threading
from typing import Any

import covey

PORT = 1883
_output = threading.Lock()


def say(**line: Any) -> None:
    with _output:  # paho calls back in a thread of its own.
        print(json.dumps(line), flush=True)


class Covey:
    def __init__(self, name: str, will: list[str]) -> None:
        self.node = covey.Node(name, mesh="mqtt", interface="lo")
        self.will = will
        self.tasks: set[asyncio.Task[None]] = set()

    async def enter(self) -> None:
        await self.node.__aenter__()
        if self.will:
            await self.node.last_words(*self.will)

    async def publish(self, topic: str, text: str, keep: bool) -> None:
        await self.node.publish(topic, text, keep=keep)

    async def forget(self, topic: str) -> None:
        await self.node.forget(topic)

    async def subscribe(self, pattern: str) -> None:
        subscription = await self.node.subscribe(pattern).__aenter__()
        self.tasks.add(asyncio.create_task(self.listen(subscription)))

    async def listen(self, subscription: covey.Subscription) -> None:
        async for message in subscription:
            say(topic=message.topic, text=message.value, kept=message.kept)

    async def leave(self) -> None:
        await self.node.__aexit__(None, None, None)


class Mqtt:
    def __init__(self, name: str, will: list[str]) -> None:
        from paho.mqtt import client
        from paho.mqtt.enums import CallbackAPIVersion

        self.client = client.Client(CallbackAPIVersion.VERSION2, name)
        self.client.on_message = self.hear
        if will:
            self.client.will_set(*will, qos=1)

    def hear(self, _client: object, _userdata: object, message: Any) -> None:
        say(topic=message.topic, text=message.payload.decode(), kept=message.retain)

    async def enter(self) -> None:
        self.client.connect("127.0.0.1", PORT)
        self.client.loop_start()

    async def publish(self, topic: str, text: str, keep: bool) -> None:
        self.client.publish(topic, text, qos=1, retain=keep).wait_for_publish(10)

    async def forget(self, topic: str) -> None:
        await self.publish(topic, "", keep=True)

    async def subscribe(self, pattern: str) -> None:
        confirmed, loop = asyncio.Event(), asyncio.get_running_loop()
        self.client.on_subscribe = lambda *_: loop.call_soon_threadsafe(confirmed.set)
        self.client.subscribe(pattern.replace("**", "#").replace("*", "+"), qos=1)
        await confirmed.wait()

    async def leave(self) -> None:
        self.client.disconnect()
        self.client.loop_stop()


async def main() -> None:
    peer = {"covey": Covey, "mqtt": Mqtt}[sys.argv[1]](sys.argv[2], sys.argv[3:])
    await peer.enter()
    say(event="ready")
    while line := await asyncio.to_thread(sys.stdin.readline):
        request = json.loads(line)
        number = request.pop("id")
        await getattr(peer, request.pop("op"))(**request)
        say(id=number, ok=True)


if __name__ == "__main__":
    asyncio.run(main())
