"""`covey send` and `covey receive` between Windows and Linux."""

import sys

from tests.files.trees import MIB, noise, read_tree, write_tree
from tests.platforms.windows.test_commands import OPEN, output, start

__all__ = ["start"]
TREE = {"big": noise(2 * MIB + 1), "größe/lines": b"a\nb\r\n\x1a", "zeros": bytes(10), "empty": None}


async def test_a_folder_is_received_updated_and_sent_back(windows, start, open_mesh, tmp_path):
    source = write_tree(tmp_path / "data", TREE)
    stored = tmp_path / "windows/data"
    await start(windows, "receive", str(stored.parent), "--name", "pc", *OPEN)

    async def send(*options, status=0):
        arguments = "send", str(source), "--to", "pc", "--wait", "50", *options, *OPEN
        return await output(await start([sys.executable], *arguments), status)

    assert "updated" in await send()
    assert "unchanged" in await send()
    write_tree(stored, {"größe/own": b"own"})
    write_tree(source, {"zeros": b"ones"})
    assert "kept 1 file" in await send()
    assert read_tree(stored) == TREE | {"zeros": b"ones", "größe/own": b"own"}
    write_tree(source, {"BIG": b"1"})
    assert "collides" in await send(status=1)
    write_tree(source, {"a:b": b"1"})
    assert "does not permit the name 'a:b'" in await send(status=1)

    await start([sys.executable], "receive", str(tmp_path / "linux"), "--name", "server", *OPEN)
    await output(await start(windows, "send", str(stored), "--to", "server", *OPEN))
    assert read_tree(tmp_path / "linux/data") == read_tree(stored)
