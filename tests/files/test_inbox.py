"""What an inbox does with the options of a real sender, and when it closes."""

import asyncio
import sys
import threading

import pytest

import covey
import covey.blocking
from covey.files import download, inbox, update
from tests.files.trees import deliver, read_tree, write_tree
from tests.tools.cli import run_covey
from tests.waiting import until

pytestmark = [pytest.mark.integration, pytest.mark.usefixtures("covey_network")]
PATIENT = 60


def send_with_asyncio(source, patterns):
    async def send():
        async with covey.Node("head") as node:
            return await covey.send_files(node, source, exclude=patterns, delete=True, wait=PATIENT)

    return asyncio.run(send())[0].outcome


def send_blocking(source, patterns):
    with covey.blocking.Node("head") as node:
        return covey.blocking.send_files(node, source, exclude=patterns, delete=True, wait=PATIENT)[0].outcome


def send_with_command(source, patterns):
    options = [f"--exclude={pattern}" for pattern in patterns]
    return run_covey("send", str(source), "--delete", *options).stdout.split()[1]


@pytest.mark.parametrize("send", [send_with_asyncio, send_blocking, send_with_command])
def test_excluded_paths_are_left_alone_at_both_ends(tmp_path, send):
    source = write_tree(tmp_path / "data", {"main": b"1", ".git/index": b"sender", "sent.log": b"1"})
    own = {".git/index": b"receiver", "own.log": b"2"}
    write_tree(tmp_path / "in/data", own | {"stale": b"3"})
    with covey.blocking.Node("a") as node, covey.blocking.receive_files(node, tmp_path / "in"):
        assert send(source, [".git/", "*.log"]) == "updated"
    assert read_tree(tmp_path / "in/data") == own | {"main": b"1"}


async def test_a_receiver_that_does_not_know_exclusions_deletes_nothing(tmp_path, monkeypatch):
    open_stream = download.open_stream
    monkeypatch.setattr(download, "open_stream", lambda *arguments: open_stream(*arguments[:3]))
    source = write_tree(tmp_path / "data", {"main": b"1"})
    write_tree(tmp_path / "in/data", {"stale": b"2"})
    async with (
        covey.Node("a") as node,
        covey.receive_files(node, tmp_path / "in"),
        covey.Node("head") as head,
    ):
        (result,) = await covey.send_files(head, source, exclude="*.log", delete=True, wait=PATIENT)
    assert "would delete what --exclude names" in result.error
    assert read_tree(tmp_path / "in/data") == {"stale": b"2"}


async def test_a_closing_inbox_completes_an_update_while_its_disk_makes_progress(tmp_path, monkeypatch):
    new = dict.fromkeys("abc", b"new")
    source = write_tree(tmp_path / "data", new)
    write_tree(tmp_path / "in/data", dict.fromkeys(new, b"old"))
    has_begun = threading.Event()
    checks = threading.Semaphore(0)
    take = update._Steps.take

    def take_after_a_check(*arguments):
        has_begun.set()
        checks.acquire(timeout=PATIENT)
        take(*arguments)

    def stalled():
        checks.release()
        return 0.0

    note_closing = inbox.FileInbox._note_closing
    monkeypatch.setattr(update._Steps, "take", take_after_a_check)
    monkeypatch.setattr(inbox, "_CLOSING_TIME", 0.01)
    monkeypatch.setattr(
        inbox.FileInbox, "_note_closing", lambda self, end, _: note_closing(self, end, stalled)
    )
    async with covey.Node("a") as node, covey.Node("head") as head:
        async with covey.receive_files(node, tmp_path / "in") as arrivals:
            reading = asyncio.ensure_future(anext(arrivals))
            sending = asyncio.create_task(covey.send_files(head, source, force=True, wait=PATIENT))
            await until(has_begun.is_set)
        assert (await reading).outcome == "updated"
        assert read_tree(tmp_path / "in/data") == new
        sending.cancel()
        await asyncio.wait([sending])


async def test_an_update_that_outlasts_its_sender_is_an_arrival(tmp_path, monkeypatch):
    source = write_tree(tmp_path / "data", {"main": b"new"})
    write_tree(tmp_path / "in/data", {"main": b"old"})
    has_begun = threading.Event()
    may_continue = threading.Event()
    take = update._Steps.take

    def take_later(*arguments):
        has_begun.set()
        may_continue.wait(PATIENT)
        take(*arguments)

    monkeypatch.setattr(update._Steps, "take", take_later)
    async with (
        covey.Node("a") as node,
        covey.receive_files(node, tmp_path / "in") as arrivals,
        covey.Node("head") as head,
    ):
        sending = asyncio.create_task(covey.send_files(head, source, force=True, wait=PATIENT))
        await until(has_begun.is_set)
        sending.cancel()
        await asyncio.wait([sending])
        await until(lambda: arrivals._closing)
        may_continue.set()
        await covey.send_files(head, source, wait=PATIENT)
    assert [(one.sender, one.outcome, one.received) async for one in arrivals] == [
        ("head", "updated", 3),
        ("head", "unchanged", 0),
    ]


async def test_an_update_that_is_completed_after_a_crash_is_an_arrival_once(tmp_path, monkeypatch):
    source = write_tree(tmp_path / "data", {"main": b"new"})
    with monkeypatch.context() as patch:
        patch.setattr(update, "_complete", lambda *_: [])  # The journal stays, as after a crash.
        await asyncio.to_thread(deliver, source, tmp_path / "in")
    async with covey.Node("a") as node:
        for expected in (["data: updated (completed after a crash)"], []):
            async with covey.receive_files(node, tmp_path / "in") as arrivals:
                assert read_tree(tmp_path / "in/data") == {"main": b"new"}
            assert [inbox.arrival_text(arrival) async for arrival in arrivals] == expected


@pytest.mark.skipif(sys.platform == "win32", reason="folders have no modes there")
def test_the_result_names_a_folder_that_stays_narrower(tmp_path):
    source = write_tree(tmp_path / "data", {"main": b"1"})
    source.chmod(0o755)
    write_tree(tmp_path / "in/data", {}).chmod(0o700)
    with covey.blocking.Node("a") as node, covey.blocking.receive_files(node, tmp_path / "in"):
        assert "'data' stays narrower" in run_covey("send", str(source)).stdout
