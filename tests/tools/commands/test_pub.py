import asyncio
from collections.abc import AsyncIterator

import pytest

from covey.tools.commands.pub import Receipt, publish_all, wait_for_subscribers
from tests.tools.cli import run_covey
from tests.tools.fakes import FakeNode, peer


async def several() -> AsyncIterator[list[bytes]]:
    yield [b"one", b"two"]


async def test_waits_until_everybody_found_is_subscribed() -> None:
    node = FakeNode()
    waiting = asyncio.create_task(wait_for_subscribers(node, 60))
    await asyncio.sleep(0)
    assert not waiting.done()
    node.add_peer(peer("a", 1))
    await waiting


async def test_a_peer_that_never_subscribes_delays_only_until_the_timeout(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    waiting = asyncio.create_task(wait_for_subscribers(FakeNode([peer()]), 1000))
    loop = asyncio.get_running_loop()
    clock, skipped = loop.time, 0
    monkeypatch.setattr(loop, "time", lambda: clock() + skipped)
    await asyncio.sleep(0)
    skipped = 900
    assert not (await asyncio.wait([waiting], timeout=0.01))[0]
    skipped = 1000
    assert (await asyncio.wait([waiting], timeout=10))[0]
    waiting.result()


async def test_a_peer_that_appears_meanwhile_is_waited_for(monkeypatch: pytest.MonkeyPatch) -> None:
    node = FakeNode([peer("a", 1)], subscribers=1)
    turned_up: list[str] = []

    async def settle() -> None:
        if not turned_up:
            turned_up.append("b")
            node.add_peer(peer("b", 2))

    monkeypatch.setattr(node, "wait_settled", settle)
    await wait_for_subscribers(node, 60)
    assert node.subscribers == 2


async def test_each_message_is_counted_at_its_receivers() -> None:
    node = FakeNode(subscribers=2)
    receipt = await publish_all(node, "temp", several())
    assert node.published == [("temp", b"one"), ("temp", b"two")]
    assert (receipt.messages, receipt.deliveries, receipt.fewest, receipt.most) == (2, 4, 2, 2)
    assert receipt.is_success


def test_copies_that_were_dropped_are_a_failure() -> None:
    receipt = Receipt("temp", messages=2, fewest=1, most=1, dropped=3)
    assert not receipt.is_success
    assert "3 copies dropped" in receipt.line()


@pytest.mark.parametrize(
    ("receivers", "line"),
    [
        ([1], "1 message on temp, received by 1 node"),
        ([0], "1 message on temp, received by 0 nodes"),
        ([2, 2], "2 messages on temp, received by 2 nodes"),
        ([1, 3], "2 messages on temp, received by 1 to 3 nodes"),
        ([], "0 messages on temp, received by 0 nodes"),
    ],
)
def test_receipts_are_readable(receivers: list[int], line: str) -> None:
    receipt = Receipt("temp")
    for receiver in receivers:
        receipt.note(receiver)
    assert receipt.line() == line


def test_a_message_that_nobody_received_is_a_failure() -> None:
    receipt = Receipt("temp")
    receipt.note(2)
    receipt.note(0)
    assert not receipt.is_success


@pytest.mark.integration
@pytest.mark.parametrize(("data", "is_advised"), [((), True), (("",), False)])
def test_a_pipe_without_data_gets_advice(data: tuple[str, ...], is_advised: bool) -> None:
    done = run_covey("pub", "t", *data, "--wait", "0", text="8\n")
    assert ("give - as DATA" in done.stderr) == is_advised
