"""Fuzz targets for certificates, requests, revocation lists and key files."""

import os
import tempfile
from collections.abc import Callable
from typing import Any
from unittest import mock

from covey.errors import ProtocolError
from covey.security import passphrase
from covey.security.curve.keys import CurveKeys, load_public_key
from covey.security.curve.protection import describe, save_keys
from covey.security.secret import Secret
from covey.security.trust.announcement_secrets import make_key_block, secret_in
from covey.security.trust.certificate import Certificate, RevocationList, key_id
from covey.security.trust.membership import JoinRequest, Membership
from covey.security.trust.patterns import Patterns
from covey.security.trust.permissions import Permissions
from covey.security.trust.signing import Signer, dearmor, enarmor
from covey.security.z85 import decode_z85, encode_z85
from covey.security.zpl import parse_zpl

from .keys import ALICE
from .target import decoder, documented, grows, target

AUTHORITY = Signer(b"a" * 32)
CERTIFICATE = Certificate(
    "lab",
    "alice",
    b"12345678",
    5,
    500,
    ALICE.public_bytes,
    Signer.of_member(ALICE).public_bytes,
    ("role",),
    Permissions(Patterns(("a/*",)), Patterns(())),
).signed(AUTHORITY)
_KEY_BLOCK = make_key_block(b"n" * 32, [ALICE.public_bytes])
LISTS = (
    RevocationList("lab", 1, 5, frozenset((key_id(b"a"), key_id(b"b")))).signed(AUTHORITY),
    RevocationList("lab", 2, 5, frozenset((key_id(b"a"),)), _KEY_BLOCK).signed(AUTHORITY),
)


def _signed(read: type[Certificate | RevocationList], *valid: bytes) -> None:
    """Register a document that the authority signs; no other text may verify."""

    def check(data: bytes) -> None:
        try:
            found = read.decode(data)
        except ProtocolError:
            return
        assert found.encode() == data, "two encodings of one document"
        assert found.is_issued_by(AUTHORITY.public_bytes) == (data in valid)
        if isinstance(found, RevocationList):
            secret_in(found, ALICE)

    check.__name__ = read.__name__.lower()
    target(*valid)(check)


_signed(Certificate, CERTIFICATE.encode())
_signed(RevocationList, *(revocations.encode() for revocations in LISTS))
decoder(
    "join_request",
    JoinRequest.decode,
    JoinRequest.make("name", ALICE).encode(),
    write=JoinRequest.encode,
    exact=True,
)


@target(JoinRequest.make("name", ALICE).encode())
def join_request_of_a_liar(data: bytes) -> None:
    """An arbitrary request, signed with a valid key."""
    start, end = 5 + (data[4] if len(data) > 4 else 0) + 32, len(data) - 64
    body = data[:start] + AUTHORITY.public_bytes + data[start + 32 : end]
    try:
        request = JoinRequest.decode(body + AUTHORITY.sign("join request 1", body))
    except ProtocolError:
        return
    assert request.signing_key == AUTHORITY.public_bytes


@target(Membership.grant(AUTHORITY, CERTIFICATE, LISTS[0], b"s" * 32))
def membership(data: bytes) -> None:
    """The input unchanged, and signed by the authority."""
    for signature in (data[-64:], AUTHORITY.sign("membership 1", data[:-64])):
        try:
            Membership.decode(data[:-64] + signature)
        except ProtocolError:
            pass


decoder(
    "armor",
    lambda text: dearmor("JOIN REQUEST", text),
    enarmor("JOIN REQUEST", b"a" * 100).encode(),
    text=True,
    write=lambda data: enarmor("JOIN REQUEST", data),
    documentation=dearmor,
)
decoder(
    "z85",
    decode_z85,
    encode_z85(b"1234" * 8).encode(),
    write=lambda data: encode_z85(data).encode(),
    exact=True,
)
decoder("zpl", parse_zpl, b"a = 'b'\n    c\n        d = \"e\" # f\n", text=True)


# -- files


def _file_of(write: Callable[[str], Any]) -> bytes:
    """Return what a function writes into a secret file."""
    with tempfile.TemporaryDirectory() as folder:
        path = os.path.join(folder, "key")
        write(path)
        with open(path + "_secret" if os.path.exists(path + "_secret") else path, "rb") as file:
            return file.read()


def _locked(path: str) -> None:
    save_keys(ALICE, path, {"name": "a b"}, passphrase=b"word", cost=passphrase.Cost(1, 8))


_KEY_FILES = (_file_of(ALICE.save), _file_of(_locked), _file_of(ALICE.save).decode().encode("utf-16"))


def _key_file(
    name: str, load: Callable[[str], Any], *seeds: bytes, documentation: Callable[..., Any]
) -> None:
    """Register a function that reads a secret file."""
    allowed = documented(documentation)

    def check(data: bytes) -> None:
        with (
            tempfile.NamedTemporaryFile(suffix="_secret") as file,
            mock.patch.object(passphrase, "_key", return_value=bytes(32)),  # Argon2 can take seconds
        ):
            file.write(data)
            file.flush()
            try:
                load(file.name)
            except allowed:
                pass

    check.__name__ = name
    target(*seeds)(check)


_key_file("key_file", CurveKeys.load, *_KEY_FILES, documentation=CurveKeys.load)
_key_file(
    "key_file_locked",
    lambda path: CurveKeys.load(path, lambda _: b"word"),
    *_KEY_FILES,
    documentation=CurveKeys.load,
)
_key_file("key_file_public", load_public_key, *_KEY_FILES, documentation=load_public_key)
_key_file(
    "key_file_description", lambda path: describe(path, is_public=True), *_KEY_FILES, documentation=describe
)
_key_file("secret_file", Secret.load, _file_of(Secret(b"s" * 32).save), documentation=Secret.load)

grows("ZPL, many lines", parse_zpl, lambda size: "a = b\n" * (size // 6))
grows("ZPL, a long line", parse_zpl, lambda size: "a = '" + " #'" * (size // 3))
grows(
    "ZPL, deep",
    parse_zpl,
    lambda size: "\n".join(" " * 4 * depth + "a" for depth in range(int((size / 2) ** 0.5))),
)
for _text in ("-", "-----BEGIN COVEY A-----" + "a" * 10, "-----BEGIN COVEY A-----\n \n"):
    grows(
        f"armor of {_text!r}",
        lambda text: dearmor("A", text),
        lambda size, text=_text: text * (size // len(text)),
    )  # type: ignore[misc]
grows("Z85", decode_z85, lambda size: b"0" * (size // 5 * 5))
grows(
    "revocation list",
    RevocationList.decode,
    lambda size: (
        RevocationList("m", 1, 5, frozenset(number.to_bytes(16) for number in range(size // 16))).body()
        + bytes(64)
    ),
)
