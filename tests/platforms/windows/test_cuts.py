"""Cuts on Windows, whose default event loop connects without calling `socket.connect`."""

from collections.abc import Sequence

from tests.lan.host import environment
from tests.lan.program import Program
from tests.transports.cuts import outage


async def test_a_cut_hides_the_start_the_messages_and_the_death_of_a_child(windows: Sequence[str]) -> None:
    program = await Program.start([*windows, outage.__file__], [], environment())
    try:
        done = await program.finish(180.0)
    finally:
        await program.close()
    assert done.output.splitlines() == outage.EXPECTED, done.errors
