"""Every output of a node that has recorded a refusal, for each kind of refusal."""

import json

import aiohttp
import pytest
from prometheus_client.parser import text_string_to_metric_families

import covey
from covey.endpoint import TcpAddress
from covey.mesh.events import Offence
from covey.security.trust.registry import Refusal, Rejection
from covey.tools.reports import event_fields, event_line
from covey.tools.web.server import StatusPage
from covey.tools.web.status import Status

pytestmark = pytest.mark.integration

SOURCE = "10.0.0.9"
HOSTILE = 'a "quoted" <b>\\\n\x1b[2J'


async def refusals_on_page(client):
    async with client.get("/changes") as stream:
        assert stream.headers["X-Accel-Buffering"] == "no"
        async for line in stream.content:
            if line.startswith(b"data: ") and (table := json.loads(line[6:]).get("refusals")):
                return [*table.values()]
    return []


@pytest.mark.parametrize("kind", [*Offence, *Refusal], ids=str)
async def test_pages_metrics_and_json_show_each_kind_of_refusal(loopback, kind):
    async with covey.Node(interface=loopback, secret=covey.Secret.generate(), settle=0) as node:
        events = node.events()
        page = StatusPage(node, Status(node, "secret", ()), TcpAddress("127.0.0.1", 0))
        async with page as url, aiohttp.ClientSession(url, raise_for_status=True) as client:
            await client.get("/status.json")  # The page follows the events by then.
            authorization = node._running.enforcer.authorization
            if isinstance(kind, Refusal):
                reason = Rejection(kind, "cellar")
                authorization.report_ignored_node(SOURCE, reason)
            else:
                reason = HOSTILE
                authorization.note(kind, SOURCE, HOSTILE, reason)
            event = await anext(events)

            status = await (await client.get("/status.json")).json()
            for rows in (status["refusals"], status["events"], await refusals_on_page(client)):
                assert [(row["source"], row["reason"], row["count"]) for row in rows] == [(SOURCE, reason, 1)]
            metrics = text_string_to_metric_families(await (await client.get("/metrics")).text())
            (sample,) = next(family.samples for family in metrics if family.name == "covey_refusals")
            assert sample.labels == {"offence": event.offence.value, "source": SOURCE, "reason": reason}
            open_metrics = await client.get("/metrics", headers={"Accept": "application/openmetrics-text"})
            assert SOURCE in await open_metrics.text()
            assert await (await client.get("/prometheus/web")).json() == []
            assert await (await client.get("/")).text()

    assert json.loads(json.dumps(event_fields(event, 0)))["reason"] == reason
    assert event_line(event, 0).isprintable()
