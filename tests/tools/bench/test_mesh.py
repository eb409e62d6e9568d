"""The mesh benchmark, which compares covey with zenoh."""

from unittest.mock import AsyncMock

import pytest

from covey.tools.bench import mesh
from covey.tools.bench.cases import CASES
from covey.tools.bench.plan import Plan
from covey.tools.bench.runner import run_case
from covey.tools.bench.spec import WorkerSpec


@pytest.mark.interop
@pytest.mark.parametrize(("name", "peers"), [("mesh", 1), ("mesh", 3), ("mesh-round-trip", 1)])
@pytest.mark.needs("zenoh")
@pytest.mark.usefixtures("forked_workers")
async def test_every_implementation_gives_a_figure(name: str, peers: int) -> None:
    case = CASES[name]
    spec = WorkerSpec(name, "server", "", 32, 0.05, peers=peers)
    summary = await run_case(Plan(name, case, case.variants, 1, spec), lambda _text: None)
    figures = {row.implementation: row.median for row in summary.rows}
    assert set(figures) == {"node", "secret-node", "zenoh"}
    assert min(figures.values()) > 0


async def test_a_stream_never_repeats_an_object(monkeypatch: pytest.MonkeyPatch) -> None:
    node = AsyncMock()
    node.__aenter__.return_value = node
    node.__aexit__.return_value = False
    node.publish.side_effect = [None, None, EOFError]
    monkeypatch.setattr(mesh, "_new_node", lambda *_, **__: node)
    with pytest.raises(EOFError):
        await mesh.publish_stream(None, WorkerSpec("mesh", "client", "node", 1 << 20, 0.05), None)
    payloads = [call.args[1] for call in node.publish.call_args_list]
    assert [len(payload) for payload in payloads] == [1 << 20] * 3
    assert len(set(map(id, payloads))) == 3
