"""An attacker captures and injects traffic while two members exchange messages."""

from pathlib import Path

import pytest

from covey.security.secret import Secret
from tests.conftest import LanFactory
from tests.lan.attack import attack
from tests.mesh.key_helpers import CertificateAuthority

pytestmark = pytest.mark.lan


@pytest.mark.promise("floods")
@pytest.mark.parametrize(("mode", "addresses"), [("secret", 1), ("secret", 50), ("authority", 1)])
async def test_members_keep_working_and_accept_nothing_from_an_attacker(
    lan: LanFactory, tmp_path: Path, mode: str, addresses: int
) -> None:
    trust = tmp_path / "secret"
    if mode == "secret":
        Secret.generate().save(trust)
    else:
        trust.mkdir()
        ca = CertificateAuthority(trust, "attacked")
        for name in ("a", "b", "late"):
            ca.member(name)
    seen = await attack(lan(3), trust, 2000, addresses=addresses)
    assert seen["anomalies"] == [[], [], []]
    assert seen["clear"] == []
    assert min(seen["recorded"].values()) > 0
    assert min(seen["tried"].get(kind, 0) for kind in ("datagram", "connection", "syn")) >= 20
    assert seen["refused"][0] + seen["refused"][1] > 0
    assert max(seen["memory"]) < 120
