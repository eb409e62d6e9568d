"""A node without peers explains the likely reason."""

import asyncio
import errno
import itertools
import logging
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import pytest

from covey.mesh import Node
from covey.mesh.connections import diagnosis
from covey.mesh.media.manager import configured_media
from covey.security.secret import Secret
from covey.system.neighbours import NeighbourTable
from tests.conftest import LanFactory
from tests.mesh.key_helpers import Pins
from tests.waiting import until

OURS, THEIRS = Secret(b"a" * 32), Secret(b"b" * 32)


async def diagnosis_of(first: Node, *others: Node) -> str:
    """Return the diagnosis of the first node once it has heard the others."""
    async with AsyncExitStack() as stack:
        for node in (first, *others):
            await stack.enter_async_context(node)
        return str(await until(first.why_alone))


@pytest.mark.integration
@pytest.mark.parametrize(
    ("ours", "theirs", "words"),
    [
        ({"secret": OURS}, {"secret": THEIRS}, "uses another secret"),
        ({"secret": OURS, "mesh": "a"}, {"secret": OURS, "mesh": "b"}, "another mesh name"),
        ({"secret": OURS}, {"trust": "open"}, "has neither a secret nor keys"),
        ({"trust": "open"}, {"secret": THEIRS}, "has a secret or keys, and this node has none"),
        (
            {"mesh": "a", "trust": "open"},
            {"mesh": "kitchen", "trust": "open"},
            "is in another mesh: 'kitchen'",
        ),
    ],
    ids=["secret", "sealed mesh", "open neighbour", "no secret", "mesh"],
)
async def test_a_node_reports_nearby_meshes(
    loopback: str, ours: dict[str, Any], theirs: dict[str, Any], words: str
) -> None:
    first, second = (Node(name, interface=loopback, **given) for name, given in (("a", ours), ("b", theirs)))
    assert words in await diagnosis_of(first, second)


async def test_a_member_that_announces_thousands_of_nodes_fills_neither_log_nor_memory(
    caplog: pytest.LogCaptureFixture,
) -> None:
    places = {f"tcp://10.0.{number >> 8}.{number & 255}:1": "does not answer" for number in range(5000)}
    diagnosed = diagnosis.Diagnosis("lab", (), None, lambda: True, tuple, lambda: places, log_after=0.0)
    diagnosed.start()
    diagnosed._report()
    diagnosed.stop()
    assert len(caplog.records) == len(diagnosed._logged) == 256


@pytest.mark.integration
async def test_an_untrusted_member_reports_its_refusal(
    loopback: str, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.WARNING, "covey.mesh.diagnosis")
    ours, theirs = tmp_path / "ours", tmp_path / "theirs"
    ours.mkdir()
    theirs.mkdir()
    pins, others = Pins(ours).member("a"), Pins(theirs).member("b")
    async with Node("a", interface=loopback, trust=pins) as node, Node("b", interface=loopback, trust=others):
        assert "does not trust this node's key" in str(await until(node.why_alone))
        await until(lambda: caplog.records)


async def test_a_node_with_peers_has_no_diagnosis(loopback: str) -> None:
    async with Node("a", interface=loopback, secret=OURS) as node, Node("b", interface=loopback, secret=OURS):
        await node.wait_for_peers(timeout=60)
        assert node.why_alone() == ""


@pytest.mark.lan
async def test_an_interface_that_went_down_is_named(lan: LanFactory) -> None:
    (host,) = lan(1).hosts
    program = (
        "import asyncio, covey, subprocess\n"
        "async def main():\n"
        "    async with covey.Node('a') as node:\n"
        "        subprocess.run(['ip', 'link', 'set', 'eth0', 'down'])\n"
        "        print(node.why_alone())\n"
        "asyncio.run(main())\n"
    )
    done = await host.run(["python", "-c", program])
    assert "eth0 is down" in done.output


def test_a_lack_of_descriptors_is_not_blamed_on_a_firewall():
    reason = diagnosis.why_unreached("tcp://10.0.0.2:5", OSError(errno.EMFILE, "no"), has_hub=False)
    assert "open files" in reason
    assert "firewall" not in reason


@pytest.mark.parametrize("failure", [TimeoutError(), OSError(errno.EHOSTUNREACH, "no")])
def test_several_links_with_automatic_addresses_are_named_as_a_cause(failure):
    assert "enable IPv6" in diagnosis.why_unreached("tcp://169.254.2.3:5", failure, has_hub=False)


def test_a_machine_with_several_such_links_blames_no_firewall(monkeypatch):
    monkeypatch.setattr(diagnosis, "has_several_links", lambda: True)
    reason = diagnosis.why_unreached("tcp://169.254.2.3:5", TimeoutError(), has_hub=False)
    assert "this machine has several links" in reason
    assert "firewall" not in reason


async def test_a_neighbour_table_that_overflows_is_reported_once(monkeypatch, caplog):
    overflows = itertools.count(5)
    monkeypatch.setattr(
        diagnosis,
        "neighbour_tables",
        lambda: [NeighbourTable("ipv4", 1024, 1024, next(overflows)), NeighbourTable("ipv6", 1, 1024, 5)],
    )
    running = diagnosis.Diagnosis("lab", (), None, lambda: True, list, log_after=0.001)
    running.start()
    await until(lambda: running._backoff > 0.004)
    running.stop()
    assert len(caplog.messages) == 1
    assert "net.ipv4.neigh.default.gc_thresh3" in caplog.text


@pytest.mark.integration
async def test_a_slow_start_does_not_run_the_diagnosis_early(loopback, monkeypatch, caplog):
    async def slow_media(*arguments):
        await asyncio.sleep(diagnosis._LISTEN_AFTER + 0.1)
        return await configured_media(*arguments)

    monkeypatch.setattr("covey.mesh.runtime.configured_media", slow_media)
    async with Node(interface=loopback, secret=OURS):
        assert not [record for record in caplog.records if record.levelno >= logging.ERROR]


@pytest.mark.parametrize(
    ("code", "cause"), [(errno.EHOSTUNREACH, "firewall"), (errno.ENETUNREACH, "no route")]
)
def test_a_rejection_is_told_from_a_missing_route(code, cause):
    assert cause in diagnosis.why_unreached("tcp://10.0.0.2:5", OSError(code, "no"), has_hub=False)
