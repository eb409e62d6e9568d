"""An invalid key pair is refused when it is passed in, not when the first peer connects."""

from typing import Any

import pytest

from covey.errors import HandshakeFailed, OptionError
from covey.security.curve.keys import CurveKeys
from covey.security.curve.security import CurveClient, CurveServer
from covey.security.noise.security import NoiseClient, NoiseServer
from covey.security.z85 import is_canonical_key
from tests.security.helpers import run_handshake


@pytest.mark.parametrize("mechanism", [CurveServer, CurveClient, NoiseServer, NoiseClient])
def test_the_name_of_a_key_file_is_not_a_key_pair(mechanism: Any) -> None:
    others = () if mechanism in (CurveServer, NoiseServer) else (CurveKeys.generate().public,)
    with pytest.raises(OptionError, match="CurveKeys"):
        mechanism("server.key", *others)


def other_encoding(public: bytes) -> bytes:
    """Return another encoding of the same key: X25519 ignores the highest bit."""
    return public[:31] + bytes((public[31] ^ 0x80,))


def test_a_public_key_has_one_encoding() -> None:
    public = CurveKeys.generate().public_bytes
    assert is_canonical_key(public)
    assert not is_canonical_key(other_encoding(public))
    assert is_canonical_key((2**255 - 20).to_bytes(32, "little"))
    assert not is_canonical_key((2**255 - 19).to_bytes(32, "little"))
    assert not is_canonical_key(public[:31])


@pytest.mark.parametrize("mechanism", [CurveClient, NoiseClient])
def test_a_servers_key_in_another_encoding_is_refused(mechanism: Any) -> None:
    with pytest.raises(OptionError, match="encoding"):
        mechanism(CurveKeys.generate(), other_encoding(CurveKeys.generate().public_bytes))


@pytest.mark.parametrize(("mechanism", "accepts"), [(CurveClient, CurveServer), (NoiseClient, NoiseServer)])
def test_a_client_cannot_present_one_key_in_two_encodings(mechanism: Any, accepts: Any) -> None:
    keys, server = CurveKeys.generate(), CurveKeys.generate()
    keys.public_bytes = other_encoding(keys.public_bytes)
    security = mechanism(keys, server.public_bytes)
    if mechanism is NoiseClient:
        security._plan.static.public = keys.public_bytes
    with pytest.raises(HandshakeFailed, match="encoding"):
        run_handshake(security.new_mechanism({}), accepts(server).new_mechanism({}))
