"""Keys of three members, the same in every run."""

from nacl.bindings import crypto_scalarmult_base

from covey.security.curve.keys import CurveKeys
from covey.security.z85 import encode_z85

__all__ = ["ALICE", "BOB", "CAROL"]


def _keys(letter: bytes) -> CurveKeys:
    secret = letter * 32
    return CurveKeys(encode_z85(crypto_scalarmult_base(secret)), encode_z85(secret))


ALICE, BOB, CAROL = map(_keys, (b"a", b"b", b"c"))
