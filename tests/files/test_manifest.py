"""Whatever a manifest says, it stays inside its one name."""

import os
import sys
import tempfile
from contextlib import suppress

import msgspec
import pytest
from hypothesis import given, seed
from hypothesis import strategies as st

from covey.errors import TransferError
from covey.files import manifest
from covey.files.manifest import BLOCK_SIZE, Entry, Kind, Manifest, check_name
from tests.properties import max_examples

ROOT = Entry(b"", Kind.FOLDER)


def file(path, size=0):
    return Entry(path, Kind.FILE, 0o644, 0, size, b"h" * 32 * -(-size // BLOCK_SIZE))


def link(path, target):
    return Entry(path, Kind.LINK, content=target)


@pytest.mark.parametrize(
    "entries",
    [
        [],
        [link(b"", b"x")],
        [ROOT, ROOT],
        [file(b""), file(b"a")],
        *([ROOT, file(path)] for path in (b"..", b"../a", b"/a", b".", b"a/b", b"a/", b"a\0", b"a" * 256)),
        [ROOT, file(b"a"), file(b"a")],
        [ROOT, link(b"a", b"."), file(b"a/b")],
        [ROOT, Entry(b"a", Kind.SPECIAL)],
        [ROOT, Entry(b"a", Kind.FILE, size=1)],
        [ROOT, Entry(b"a", Kind.FILE, size=-1)],
        *([ROOT, link(b"a", target)] for target in (b"", b"/etc", b"..", b"../data/a", b"b/../..", b"a\0")),
        [ROOT, link(b"here", b"."), link(b"out", b"here/..")],
    ],
)
def test_an_entry_that_could_leave_the_folder_or_is_inconsistent_is_refused(entries):
    with pytest.raises(TransferError):
        Manifest.decode(msgspec.msgpack.encode(entries))


@pytest.mark.parametrize("name", [b"", b".", b"..", b".covey", b".ssh", b"a/b", b"/a", b"a\0", b"a" * 256])
def test_a_name_is_one_visible_entry_of_the_inbox(name):
    with pytest.raises(TransferError, match="--as"):
        check_name(name)


def test_too_many_entries_or_bytes_are_refused_before_anything_else():
    with pytest.raises(TransferError, match="4 TB"):
        Manifest([Entry(b"", Kind.FILE, size=manifest.MAX_SIZE + 1)])
    with pytest.raises(TransferError, match="1,000,000"):
        Manifest([ROOT] * (manifest.MAX_ENTRIES + 1))


def test_blocks_are_numbered_through_all_files_and_small_ones_share_a_batch():
    files = Manifest(
        [ROOT, file(b"a", BLOCK_SIZE + 5), file(b"empty"), file(b"b", 7), file(b"c", BLOCK_SIZE)]
    )
    assert [block[:3] for block in map(files.block, range(files.block_count))] == [
        (b"a", 0, BLOCK_SIZE),
        (b"a", BLOCK_SIZE, 5),
        (b"b", 0, 7),
        (b"c", 0, BLOCK_SIZE),
    ]
    assert files.batch([1, 2, 3]) == ([1, 2], 12)


PATHS = st.lists(st.sampled_from([b"a", b"b", b"..", b".", b""]), min_size=1, max_size=4).map(b"/".join)
INNER = st.lists(st.sampled_from([b"a", b"b"]), min_size=1, max_size=3).map(b"/".join)
ENTRIES = st.builds(Entry, INNER | PATHS, st.just(Kind.FOLDER)) | st.builds(link, INNER, PATHS)


@pytest.mark.promise("files")
@pytest.mark.skipif(sys.platform == "win32", reason="creates links")
@pytest.mark.integration
@seed(1)
@max_examples(100)
@given(st.lists(ENTRIES, max_size=20))
def test_every_accepted_path_and_link_resolves_inside_the_root(candidates):
    entries = [ROOT]
    for entry in candidates:
        with suppress(TransferError):
            Manifest([*entries, entry])
            entries.append(entry)
    with tempfile.TemporaryDirectory() as folder:
        root = os.path.realpath(os.fsencode(folder))
        places = [os.path.join(root, entry.path) for entry in entries[1:]]
        for place, entry in zip(places, entries[1:], strict=True):
            if entry.kind == Kind.FOLDER:
                os.mkdir(place)
            else:
                os.symlink(entry.content, place)
        for place in places:
            with suppress(OSError):  # The link leads nowhere, or in a circle.
                assert (os.path.realpath(place, strict=True) + b"/").startswith(root + b"/")


@seed(1)
@given(st.data())
def test_a_damaged_manifest_is_refused_or_valid(data):
    encoded = bytearray(Manifest([ROOT, file(b"a", 5), link(b"b", b"a")]).encode())
    for _ in range(data.draw(st.integers(1, 3))):
        encoded[data.draw(st.integers(0, len(encoded) - 1))] = data.draw(st.integers(0, 255))
    with suppress(TransferError):
        decoded = Manifest.decode(encoded)
        assert Manifest.decode(decoded.encode()).entries == decoded.entries
        assert sum(block.size for _, block in decoded.numbered_blocks(decoded.entries)) == decoded.size
