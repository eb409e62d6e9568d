"""The errors that HTTP callers of a service get."""

import pytest

import covey
from tests.mqtt.http.test_api import http as http


@pytest.mark.integration
async def test_a_caller_is_told_what_is_invalid_but_no_names_of_other_services(http, loopback):
    async with (
        http() as (session, node, _),
        covey.Node("worker", interface=loopback) as worker,
        worker.serve("total", lambda call: sum(call.value), type=list[int]),
    ):
        await node.wait_for_service("total", timeout=30)
        async with session.post("/services/total", json=[1, 2]) as answer:
            assert await answer.read() == b"3"
        async with session.post("/services/total", json=["one"]) as answer:
            assert answer.status == 502
            assert "invalid-request" in answer.headers.values()
        async with session.post("/services/totl") as answer:
            assert (answer.status, await answer.text()) == (404, "nobody offers a service 'totl'\n")
