"""Why a seed cannot be reached."""

import socket

import pytest

from covey.tools.pairing.seeds import SeedRefused, join_at


async def test_an_unknown_name_is_reported(monkeypatch):
    async def lookup(*_):
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")

    monkeypatch.setattr("covey.tools.pairing.seeds.lookup", lookup)
    with pytest.raises(SeedRefused, match="its name does not resolve"):
        await join_at("seed.invalid", 1)
