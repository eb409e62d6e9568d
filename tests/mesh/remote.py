"""Controls a covey node that runs in a subprocess."""

import asyncio
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from tests.interop.driver import Driver
from tests.lan import Host
from tests.waiting import until

__all__ = ["RemoteNode"]

_PROGRAM = Path(__file__).with_name("node_process.py")


class RemoteNode:
    """A node created by `launch`; its `uuid` is 32 hex digits."""

    def __init__(self, driver: Driver, uuid: str, topics_port: int) -> None:
        self.driver = driver
        self.uuid = uuid
        self.topics_port = topics_port

    @classmethod
    async def launch(
        cls,
        name: str,
        host: Host | None = None,
        *options: str,
        start_timeout: float = 60,
        python: Sequence[str] = (sys.executable,),
    ) -> RemoteNode:
        """Start a node on a LAN host or next to the test, and wait until it is running."""
        driver = await Driver.launch([*python, str(_PROGRAM), name, *options], host)
        async with asyncio.timeout(start_timeout):
            ready = await driver.events.get()
        return cls(driver, ready["uuid"], ready["topics_port"])

    async def ask(self, op: str, **members: Any) -> Any:
        """Send a request to the node and return its reply."""
        return await self.driver.ask(op, **members)

    async def wait_event(self, event: str, timeout: float = 60, **wanted: object) -> dict[str, Any]:
        """Return the next event of that kind whose fields equal `wanted`, dropping those before it."""
        async with asyncio.timeout(timeout):
            while True:
                found = await self.driver.events.get()
                if found["event"] == event and all(found[key] == value for key, value in wanted.items()):
                    return found

    async def wait_alive(self, *names: str) -> None:
        """Wait until exactly these are its peers, and all of them are alive."""

        async def are_alive() -> bool:
            peers = await self.ask("peers")
            return sorted((peer["name"], peer["liveness"]) for peer in peers) == [
                (name, "alive") for name in sorted(names)
            ]

        await until(are_alive, interval=0.05)

    async def close(self) -> None:
        """End the process."""
        await self.driver.close()
