"""An HTTP check lets an ordinary server finish its response."""

import asyncio
import threading
import time
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from covey.mesh.catalog.checks import Checker


@pytest.mark.parametrize(
    ("before", "between", "size"),
    [(0, 0, 2_000_000), (0, 0.15, 10), (1.2, 0.05, 10)],
    ids=["large", "slow body", "timed out"],
)
async def test_the_server_can_write_its_whole_response(before, between, size):
    outcomes = []

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            time.sleep(before)
            self.send_response_only(200)
            self.end_headers()
            for _ in range(3):
                time.sleep(between)
                self.wfile.write(bytes(size))
            outcomes.append("written")

    server = await asyncio.to_thread(HTTPServer, ("127.0.0.1", 0), Handler)
    with server:
        serving = threading.Thread(target=server.handle_request)
        serving.start()
        checker = Checker()
        failures, _ = await checker.run(
            "/", ["127.0.0.1"], server.server_port, 1 if before else 30, is_local=True
        )
        await asyncio.to_thread(serving.join)
        await checker.close()
    assert outcomes == ["written"]
    assert [failure.is_timeout for failure in failures.values()] == [True] * bool(before)
