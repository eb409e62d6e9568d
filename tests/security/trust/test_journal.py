"""Concurrent and interrupted commands, and what the journal keeps of them."""

import asyncio
import os
import shutil
import sys
from collections.abc import Callable
from contextlib import AsyncExitStack
from pathlib import Path

import pytest
from msgspec.structs import replace

from covey.errors import KeyFileError, OptionError
from covey.security.key_file import write_key_file
from covey.security.trust.issuer import Issuer
from covey.security.trust.journal import Journal, JournalEntry
from covey.security.trust.patterns import Patterns
from covey.security.trust.permissions import Permissions
from tests.lan import Program
from tests.security.trust.helpers import NOW, certificate_for, keys_of
from tests.tools.cli import covey_environment

NARROW = Permissions(publish=Patterns(("temp/**",)))
_REVOKE = """
import sys
from covey.security.key_file import write_key_file
from covey.security.trust.issuer import Issuer
issuer = Issuer.load(sys.argv[1], None)
print("ready", flush=True)
sys.stdin.readline()
issuer.revoke([bytes.fromhex(sys.argv[2])], int(sys.argv[3]))
"""


@pytest.fixture
def issuer(tmp_path: Path) -> Issuer:
    return Issuer.create(tmp_path / "authority", "lab", None)


def reopen(issuer: Issuer) -> Issuer:
    """Open the authority as the next command does."""
    return Issuer.load(issuer.folder, None)


@pytest.mark.promise("journal")
@pytest.mark.integration
async def test_concurrent_revocations_all_take_effect(issuer: Issuer) -> None:
    members = [keys_of(number) for number in range(1, 7)]
    for number, keys in enumerate(members):
        issuer.issue(certificate_for(keys, name=f"m{number}"))
    async with AsyncExitStack() as stack:
        programs = []
        for keys in members:
            command = [sys.executable, "-c", _REVOKE, str(issuer.folder), keys.public_bytes.hex(), str(NOW)]
            programs.append(program := await Program.start_python(command, covey_environment()))
            stack.push_async_callback(program.close)
        for program in programs:
            await program.readline()
        ends = await asyncio.gather(*(program.finish(input="\n") for program in programs))
    assert [end.status for end in ends] == [0] * len(members), ends
    found = issuer.revocations()
    assert (found.number, len(found.revoked)) == (len(members), len(members))
    assert [entry.action for entry in issuer.history()[0][-6:]] == ["revoked"] * 6


def _fail(*_: object, **__: object) -> None:
    raise KeyFileError("file", "no space left on device")


@pytest.mark.promise("journal")
@pytest.mark.integration
@pytest.mark.parametrize("at", range(3))
@pytest.mark.usefixtures("short_secret_chain")
def test_the_next_command_completes_a_restriction_that_was_interrupted(
    issuer: Issuer, monkeypatch: pytest.MonkeyPatch, at: int
) -> None:
    """The disk is full at any of the writes: journal, certificate, list."""
    keys = keys_of(1)
    wide = issuer.certify(certificate_for(keys))
    narrow = replace(certificate_for(keys, permissions=NARROW), serial=b"narrower")
    with monkeypatch.context() as patch:
        written: list[object] = []

        def write(*arguments: object, **named: object) -> None:
            written.append(arguments)
            if len(written) >= at:
                _fail()
            write_key_file(*arguments, **named)

        if at:
            patch.setattr("covey.security.trust.issuer_folder.write_key_file", write)
        else:
            patch.setattr("covey.security.trust.journal.Journal.add", _fail)
        with pytest.raises(KeyFileError, match="no space"):
            issuer.certify(narrow)
    following = reopen(issuer)
    with following.transaction():
        pass
    (member,) = following.members()
    assert member.permissions == (NARROW if at else wide.permissions)
    assert following.revocations().revokes_certificate(wide) is bool(at)
    assert len(following.notices) == bool(at)
    following.certify(narrow)
    assert following.revocations().revokes_certificate(wide)


@pytest.mark.promise("journal")
def test_the_next_command_completes_a_revocation_that_was_interrupted(
    issuer: Issuer, monkeypatch: pytest.MonkeyPatch
) -> None:
    issuer.issue(certificate_for(keys_of(1)))
    with monkeypatch.context() as patch:
        patch.setattr("covey.security.trust.issuer_folder.IssuerFolder.write_list", _fail)
        with pytest.raises(KeyFileError):
            issuer.revoke([keys_of(1).public_bytes], NOW)
    with pytest.raises(OptionError, match="is revoked"):
        reopen(issuer).issue(certificate_for(keys_of(1)))
    assert issuer.revocations().revokes_key(keys_of(1).public_bytes)


def test_a_line_truncated_by_a_power_failure_is_ignored(issuer: Issuer) -> None:
    issuer.issue(certificate_for(keys_of(1)))
    journal = Path(issuer.folder, "journal")
    whole = journal.read_bytes()
    issuer.revoke([keys_of(1).public_bytes], NOW)
    line = journal.read_bytes()[len(whole) :]
    journal.write_bytes(whole + line[:-5])
    Path(issuer.folder, ".revocations.0123456789abcdef").write_text("half")
    reopen(issuer).revoke([keys_of(2).public_bytes], NOW)
    entries, faults = issuer.history()
    assert [entry.action for entry in entries] == ["began", "approved", "revoked"]
    assert "lacks members or revocations" in faults[0]  # whose line is gone, though the list was written
    assert issuer.revocations().number == 2
    assert len(issuer.revocations().revoked) == 2
    assert not list(Path(issuer.folder).glob(".revocations.*"))


def test_revoking_twice_changes_nothing(issuer: Issuer) -> None:
    issuer.issue(certificate_for(keys_of(1)))
    first = issuer.revoke([keys_of(1).public_bytes], NOW)
    assert reopen(issuer).revoke([keys_of(1).public_bytes], NOW + 5) == first


def test_a_clock_that_was_set_back_is_reported(issuer: Issuer) -> None:
    issuer.revoke([keys_of(1).public_bytes], NOW)
    assert issuer.revoke([keys_of(2).public_bytes], 5).issued == 5
    assert "check the clock" in issuer.notices[0]


@pytest.mark.promise("journal")
@pytest.mark.integration
def test_diverged_copies_are_merged(issuer: Issuer, tmp_path: Path) -> None:
    for number in (1, 2, 3):
        issuer.issue(certificate_for(keys_of(number), name=f"m{number}"))
    wide = issuer.members()[2]
    shutil.copytree(issuer.folder, tmp_path / "copy")
    copy = Issuer.load(tmp_path / "copy", None)
    issuer.revoke([keys_of(1).public_bytes], NOW)
    copy.revoke([keys_of(2).public_bytes], NOW)
    copy.certify(replace(certificate_for(keys_of(3), name="m3", permissions=NARROW), not_before=NOW - 5))
    copy.issue(certificate_for(keys_of(4), name="m4"))
    merged = issuer.merge(tmp_path / "copy", NOW + 10)
    assert merged.number == 3
    assert all(merged.revokes_key(keys_of(number).public_bytes) for number in (1, 2))
    assert merged.revokes_certificate(wide)
    assert [member.name for member in issuer.members()] == ["m1", "m2", "m3", "m4"]
    assert issuer.members()[2].permissions == NARROW
    assert issuer.merge(tmp_path / "copy", NOW + 20) == merged
    assert issuer.history()[1] == []


@pytest.mark.integration
def test_a_lost_revocation_list_is_regenerated(issuer: Issuer) -> None:
    issuer.issue(certificate_for(keys_of(1)))
    issuer.revoke([keys_of(1).public_bytes], NOW)
    os.unlink(issuer.revocations_path)
    with reopen(issuer).transaction():
        pass
    found = issuer.revocations()
    assert (found.number, found.revokes_key(keys_of(1).public_bytes)) == (2, True)


def _swap(lines: list[bytes]) -> list[bytes]:
    return [lines[0], lines[2], lines[1], lines[3]]


@pytest.mark.promise("journal")
@pytest.mark.integration
@pytest.mark.parametrize(
    "tamper",
    [
        lambda lines: [line.replace(b'"m2"', b'"m9"') for line in lines],
        lambda lines: lines[:1] + lines[2:],
        lambda lines: lines[:-1],
        _swap,
        lambda lines: [*lines, lines[-1]],
        lambda lines: [*lines[:2], b"{}\t00\n", *lines[2:]],
    ],
    ids=["changed", "removed", "cut", "swapped", "repeated", "inserted"],
)
@pytest.mark.usefixtures("short_secret_chain")
def test_journal_tampering_is_detected(issuer: Issuer, tamper: Callable[[list[bytes]], list[bytes]]) -> None:
    for number in (1, 2):
        issuer.issue(certificate_for(keys_of(number), name=f"m{number}"))
    issuer.revoke([keys_of(1).public_bytes], NOW)
    assert issuer.history()[1] == []
    journal = Path(issuer.folder, "journal")
    journal.write_bytes(b"".join(tamper(journal.read_bytes().splitlines(keepends=True))))
    assert issuer.history()[1]
    reopen(issuer).revoke([keys_of(2).public_bytes], NOW)  # which must stay possible
    assert issuer.history()[1]
    assert len(issuer.revocations().revoked) == 2


@pytest.mark.integration
@pytest.mark.parametrize("altered", ["m1", "m3", "m5"])
@pytest.mark.usefixtures("short_secret_chain")
def test_an_altered_line_is_the_only_one_rejected_among_rotations(issuer: Issuer, altered: str) -> None:
    for number in range(1, 7):
        issuer.issue(certificate_for(keys_of(number), name=f"m{number}"))
        if number in (2, 4):
            issuer.rotate(None, NOW)
    intact = [entry for entry in issuer.history()[0] if entry.names != (altered,)]
    path = Path(issuer.folder, "journal")
    path.write_bytes(path.read_bytes().replace(f'"{altered}"'.encode(), b'"m9"'))
    journal = Journal(issuer.folder, issuer._files.public_keys)
    assert journal.entries == intact
    assert len(journal.faults) == 1


@pytest.mark.parametrize("is_inserted", [False, True], ids=["damaged", "inserted"])
def test_an_unreadable_line_does_not_invalidate_the_next(issuer: Issuer, is_inserted: bool) -> None:
    for number in (1, 2):
        issuer.revoke([keys_of(number).public_bytes], NOW)
    entries = issuer.history()[0]
    path = Path(issuer.folder, "journal")
    *earlier, line, last = path.read_bytes().splitlines(keepends=True)
    unreadable = [line, b"\n", b"{}\t00\n"] if is_inserted else [b"#" + line]
    path.write_bytes(b"".join([*earlier, *unreadable, last]))
    journal = Journal(issuer.folder, issuer._files.public_keys)
    assert journal.entries == (entries if is_inserted else [*entries[:-2], entries[-1]])
    assert journal.faults
    assert all("cannot be read" in fault for fault in journal.faults)


def test_a_line_that_skips_an_unreadable_one_stays_valid(issuer: Issuer) -> None:
    """A command chains its line to the last one that it can read."""
    issuer.revoke([keys_of(1).public_bytes], NOW)
    entries = issuer.history()[0]
    path = Path(issuer.folder, "journal")
    *earlier, last = path.read_bytes().splitlines(keepends=True)
    path.write_bytes(b"".join([*earlier, b"#\t" + b"ab" * 64 + b"\n", last]))
    assert Journal(issuer.folder, issuer._files.public_keys).entries == entries


def test_a_retired_key_cannot_add_to_the_journal(issuer: Issuer) -> None:
    retired = issuer._signer
    issuer.rotate(None, NOW)
    journal = Journal(issuer.folder, issuer._files.public_keys)
    for _ in range(2):
        journal.add(JournalEntry("confirmed", NOW), retired)
    entries, faults = issuer.history()
    assert entries[-1].action == "rotated"
    assert len(faults) == 2
