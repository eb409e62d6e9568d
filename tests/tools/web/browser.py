"""Headless Chromium, driven over the DevTools protocol."""

import asyncio
import base64
import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import AsyncExitStack, contextmanager
from itertools import count
from pathlib import Path
from types import TracebackType
from typing import Any, Self

import aiohttp

from tests.conftest import missing
from tests.waiting import blocking_until

__all__ = ["Browser", "Page", "running_chromium"]

_UNUSED_FEATURES = (
    # Chromium renders parts of its own window as web pages, even if it is headless.
    "InitialWebUI",
    "PreloadTopChromeWebUI",
    "WebUIOmniboxAimPopup",
    "WebUIOmniboxFullPopup",
    "WebUIOmniboxPopup",
    "WebUIReloadButton",
    # This one starts a process in advance for the next tab.
    "SpareRendererForSitePerProcess",
)
_OPTIONS = (
    "--headless",
    "--no-first-run",
    "--hide-scrollbars",
    "--remote-debugging-port=0",
    "--disable-background-networking",
    "--disable-component-extensions-with-background-pages",
    "--disable-component-update",
    "--disable-default-apps",
    "--disable-extensions",
    "--disable-gpu",
    "--disable-quic",
    "--disable-software-rasterizer",
    "--disable-sync",
    f"--disable-features={','.join(_UNUSED_FEATURES)}",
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


@contextmanager
def running_chromium() -> Iterator[int]:
    """Run Chromium, and yield its DevTools port. Skip the test if it is not installed."""
    path = shutil.which("chromium")
    if path is None:
        missing("no chromium")
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as directory:
        sandbox = ["--no-sandbox"] if os.geteuid() == 0 else []
        command = [str(path), *_OPTIONS, *sandbox, f"--user-data-dir={directory}", "about:blank"]
        port_file = Path(directory) / "DevToolsActivePort"
        with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
            try:
                blocking_until(lambda: port_file.exists() and port_file.read_text())
                yield int(port_file.read_text().split()[0])
            finally:
                process.terminate()


class Browser:
    """The tabs of one test in a running Chromium, as an async context manager."""

    def __init__(self, port: int) -> None:
        self._url = f"http://127.0.0.1:{port}/json"
        self._stack = AsyncExitStack()

    async def __aenter__(self) -> Self:
        self._tasks = await self._stack.enter_async_context(asyncio.TaskGroup())
        self._client = await self._stack.enter_async_context(aiohttp.ClientSession())
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """Close the tabs."""
        await self._stack.__aexit__(kind, error, trace)

    async def open(self, url: str, width: int = 1440, height: int = 900) -> Page:
        """Open a page in a tab of its own."""
        async with self._client.put(f"{self._url}/new?about:blank") as answer:
            target = await answer.json()
        self._stack.push_async_callback(self._close_tab, target["id"])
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

    async def _close_tab(self, target: str) -> None:
        async with self._client.get(f"{self._url}/close/{target}") as answer:
            answer.raise_for_status()
