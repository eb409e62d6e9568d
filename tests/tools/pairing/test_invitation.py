"""A machine joins with a code, and finds the inviter by mDNS on the test network."""

import asyncio

import pytest

from covey.tools.pairing.code import Code
from covey.tools.pairing.invitation import CodeUsed, Invitation
from covey.tools.pairing.joining import InviterUnreachable, connected

pytestmark = pytest.mark.integration


async def welcome(line, first):
    await line.send(b"the secret of " + first)
    return first.decode()


async def exchange(code, loopback, name=b"cellar", **options):
    async with connected(code, (loopback,), **options) as line:
        await line.send(name)
        return await line.receive()


async def test_a_machine_with_the_code_gets_the_secret(loopback):
    async with Invitation((loopback,), welcome) as invited:
        assert await exchange(invited.code, loopback) == b"the secret of cellar"
        assert await invited.joined() == "cellar"


async def test_a_wrong_code_ends_the_invitation(loopback):
    async with Invitation((loopback,), welcome) as invited:
        wrong = Code(invited.code.number, "acid-acid" if invited.code.words != "acid-acid" else "acid-acorn")
        with pytest.raises(EOFError):
            await exchange(wrong, loopback)
        with pytest.raises(CodeUsed):
            await invited.joined()
        with pytest.raises(EOFError):
            await exchange(invited.code, loopback)


async def test_disconnecting_before_a_guess_keeps_the_code_valid(loopback):
    async with Invitation((loopback,), welcome) as invited:
        async with connected(invited.code, (loopback,)):
            pass
        assert await exchange(invited.code, loopback) == b"the secret of cellar"


async def test_idle_connections_do_not_block_others(loopback):
    async with Invitation((loopback,), welcome, timeout=0.5) as invited:
        port = invited.port
        idle = [await asyncio.open_connection("127.0.0.1", port) for _ in range(20)]
        for reader, writer in idle:
            await reader.read()
            writer.close()
        invited.timeout = 60  # this machine may be busy
        assert await exchange(invited.code, loopback) == b"the secret of cellar"


async def test_a_code_that_nobody_offers_is_explained(loopback):
    with pytest.raises(InviterUnreachable, match="covey invite"):
        await exchange(Code("10", "acid-acid"), loopback, timeout=0.5)
