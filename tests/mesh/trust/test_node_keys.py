"""The mechanisms that members with long-term keys accept from each kind of client."""

from pathlib import Path

import pytest

from covey.errors import AuthenticationFailed
from covey.mesh.headers import NODE_PROPERTY
from covey.mesh.trust.pinned import PinnedTrust
from covey.security.curve.keys import CurveKeys
from covey.security.curve.security import CurveClient
from covey.security.mechanism import AuthenticationRequest
from covey.security.trust.pinned import Pinned
from tests.mesh.key_helpers import Pins
from tests.security.helpers import are_ready, run_handshake


@pytest.mark.promise("guests")
def test_curve_is_accepted_only_from_guests(tmp_path: Path) -> None:
    pins, guest = Pins(tmp_path), CurveKeys.generate()
    home, away = pins.member("a"), pins.member("b")
    trust = PinnedTrust(home, "lab")
    assert trust.client_security(away.keys.public_bytes).new_mechanism({}).names == ("NOISE",)
    assert trust.server_security().new_mechanism({}).for_peer("CURVE") is None

    (pins.pinned / "guest").write_text(f'metadata\ncurve\n    public-key = "{guest.public}"\n')
    trust = PinnedTrust(Pinned(home.directory, home.keys), "lab")
    for keys in (away.keys, guest):
        client = CurveClient(keys, home.keys.public).new_mechanism({})
        server = trust.server_security().new_mechanism({}).for_peer("CURVE")
        assert server is not None
        if keys is guest:
            run_handshake(client, server, trust)
            assert are_ready(client, server)
        else:
            with pytest.raises(AuthenticationFailed, match="CURVE instead of NOISE"):
                run_handshake(client, server, trust)


@pytest.mark.promise("identity")
def test_a_client_can_claim_only_uuids_of_its_own_key(tmp_path: Path) -> None:
    pins = Pins(tmp_path)
    other, away, home = pins.member("c"), pins.member("b"), pins.member("a")
    trust, own, foreign = (PinnedTrust(credentials, "lab") for credentials in (home, away, other))
    for uuid, status in ((own.new_id(), 200), (foreign.new_id(), 400)):
        for claims in ({"Identity": b"\x01" + uuid.bytes}, {NODE_PROPERTY: uuid.bytes}):
            assert trust(AuthenticationRequest("NOISE", (away.keys.public_bytes,), claims)).status == status
