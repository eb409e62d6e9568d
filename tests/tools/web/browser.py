"""Headless Chromium, driven over the DevTools protocol."""

from __future__ import annotations

import asyncio
import base64
import os
import shutil
import tempfile
from contextlib import AsyncExitStack
from itertools import count
from pathlib import Path
from types import TracebackType
from typing import Any, Self

import aiohttp

from tests.conftest import missing

__all__ = ["Browser", "Page"]

_OPTIONS = (
    *(
        "--headless",
        "--disable-gpu",
        "--no-first-run",
        "--disable-background-networking",
        "--hide-scrollbars",
    ),
    *("--disable-component-update", "--disable-sync", "--disable-quic", "--remote-debugging-port=0"),
)


class Page:
    """One page in the browser."""

    def __init__(self, socket: aiohttp.ClientWebSocketResponse) -> None:
        self._socket = socket
        self._numbers = count(1)
        self._answers: dict[int, asyncio.Future[Any]] = {}
        self.loaded = asyncio.Event()
        self.errors: list[str] = []
        """The page's errors: exceptions, blocked resources and console errors."""
        self.requests: list[str] = []
        """The URLs that it requested."""

    async def read(self) -> None:
        """Read the browser's messages until the page is closed."""
        async for message in self._socket:
            said = message.json()
            if "id" in said:
                self._answers.pop(said["id"]).set_result(said)
            elif said["method"] == "Page.loadEventFired":
                self.loaded.set()
            elif said["method"] == "Runtime.exceptionThrown":
                self.errors.append(str(said["params"]["exceptionDetails"]))
            elif said["method"] == "Log.entryAdded" and said["params"]["entry"]["level"] == "error":
                self.errors.append(str(said["params"]["entry"]))
            elif said["method"] == "Network.requestWillBeSent":
                self.requests.append(said["params"]["request"]["url"])

    async def do(self, method: str, **parameters: object) -> dict[str, Any]:
        """Call a method of the protocol."""
        number = next(self._numbers)
        self._answers[number] = answer = asyncio.get_running_loop().create_future()
        await self._socket.send_json({"id": number, "method": method, "params": parameters})
        said: dict[str, Any] = await answer
        assert "error" not in said, said["error"]
        return dict(said["result"])

    async def run(self, script: str) -> Any:
        """Evaluate an expression in the page; promises are awaited."""
        said = await self.do("Runtime.evaluate", expression=script, returnByValue=True, awaitPromise=True)
        assert "exceptionDetails" not in said, said["exceptionDetails"]
        return said["result"].get("value")

    async def until(self, script: str, timeout: float = 60) -> Any:
        """Wait until an expression is true; return it."""
        waiting = f"new Promise((done) => {{ const look = () => {{ const found = {script}; "
        waiting += "if (found) done(found); else setTimeout(look, 50); }; look(); })"
        async with asyncio.timeout(timeout):
            return await self.run(waiting)

    async def resize(self, width: int, height: int = 900, *, is_phone: bool = False) -> None:
        """Set the viewport size in pixels."""
        metrics = {"width": width, "height": height, "deviceScaleFactor": 1, "mobile": is_phone}
        await self.do("Emulation.setDeviceMetricsOverride", **metrics)

    async def prefer(self, **features: str) -> None:
        """Emulate user preferences, such as `prefers_color_scheme="dark"`."""
        chosen = [{"name": name.replace("_", "-"), "value": value} for name, value in features.items()]
        await self.do("Emulation.setEmulatedMedia", features=chosen)

    async def press(self, key: str) -> None:
        """Press and release a key."""
        text = {"text": key} if len(key) == 1 else {}
        codes = {
            "Tab": 9,
            "Enter": 13,
            "Escape": 27,
            "ArrowLeft": 37,
            "ArrowUp": 38,
            "ArrowRight": 39,
            "ArrowDown": 40,
        }
        if key == "Enter":
            text = {"text": "\r"}
        about = {"key": key, "windowsVirtualKeyCode": codes.get(key, 0), **text}
        await self.do("Input.dispatchKeyEvent", type="keyDown", **about)
        await self.do("Input.dispatchKeyEvent", type="keyUp", key=key)

    async def picture(self, path: Path, *, whole: bool = False) -> None:
        """Write a PNG of the viewport, or of the whole page."""
        taken = await self.do("Page.captureScreenshot", captureBeyondViewport=whole)
        await asyncio.to_thread(path.write_bytes, base64.b64decode(taken["data"]))


class Browser:
    """A Chromium process, as an async context manager."""

    def __init__(self) -> None:
        self._stack = AsyncExitStack()

    async def __aenter__(self) -> Self:
        """Start Chromium; skip the test if it is not installed."""
        path = shutil.which("chromium")
        if path is None:
            missing("no chromium")
        async with AsyncExitStack() as stack:
            directory = stack.enter_context(tempfile.TemporaryDirectory(ignore_cleanup_errors=True))
            sandbox = ["--no-sandbox"] if os.geteuid() == 0 else []
            command = [str(path), *_OPTIONS, *sandbox, f"--user-data-dir={directory}", "about:blank"]
            quiet = asyncio.subprocess.DEVNULL
            process = await asyncio.create_subprocess_exec(*command, stdout=quiet, stderr=quiet)
            stack.push_async_callback(process.wait)
            stack.callback(process.terminate)
            self._port = await _port(Path(directory) / "DevToolsActivePort")
            self._tasks = await stack.enter_async_context(asyncio.TaskGroup())
            self._client = await stack.enter_async_context(aiohttp.ClientSession())
            self._stack = stack.pop_all()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """End it."""
        await self._stack.__aexit__(kind, error, trace)

    async def open(self, url: str, width: int = 1440, height: int = 900) -> Page:
        """Open a page in a tab of its own."""
        async with self._client.put(f"http://127.0.0.1:{self._port}/json/new?about:blank") as answer:
            target = await answer.json()
        socket = await self._client.ws_connect(target["webSocketDebuggerUrl"], max_msg_size=0)
        self._stack.push_async_callback(socket.close)
        page = Page(socket)
        self._tasks.create_task(page.read(), name="read DevTools messages")
        for domain in ("Page", "Runtime", "Log", "Network"):
            await page.do(f"{domain}.enable")
        await page.resize(width, height)
        await page.do("Page.navigate", url=url)
        await page.loaded.wait()
        return page


async def _port(path: Path) -> int:
    """Return the DevTools port once Chromium has written it."""
    async with asyncio.timeout(60):
        while True:
            if await asyncio.to_thread(path.exists) and (text := await asyncio.to_thread(path.read_text)):
                return int(text.split()[0])
            await asyncio.sleep(0.05)
