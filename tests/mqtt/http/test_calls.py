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


@pytest.mark.integration
async def test_a_call_chooses_its_provider_by_tags(http, loopback):
    async with (
        http() as (session, node, _),
        covey.Node("plain", interface=loopback) as plain,
        covey.Node("tagged", interface=loopback) as tagged,
        plain.serve("name", lambda _: b"plain"),
        tagged.serve("name", lambda _: b"tagged"),
    ):
        await tagged.join("gpu=a100")
        await tagged.join("arm")
        await node.wait_for_service("name", 2, timeout=30)
        await node.wait_for_service("name", tags=["gpu=a100", "arm"], timeout=30)
        for _ in range(4):
            async with session.post("/services/name?tag=gpu=a100&tag=arm") as answer:
                assert await answer.read() == b"tagged"
        async with session.post("/services/name?tag=gpu=a100&tag=x86") as answer:
            assert answer.status == 404
            assert (
                await answer.text() == "no provider of the service 'name' has the tags 'gpu=a100' and 'x86'\n"
            )
        async with session.post("/services/name?tag=") as answer:
            assert answer.status == 400
