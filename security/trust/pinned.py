"""Pinned keys: a directory holds the certificate of each accepted member, much like `authorized_keys`."""

import os
from collections.abc import Callable, Mapping

from covey.errors import KeyFileError, OptionError, as_key_file_error, reason_of
from covey.system.permissions import why_writable_by_others
from covey.util.values import Value

from ..curve.keys import SECRET_SUFFIX, CurveKeys
from ..curve.protection import describe
from ..hkdf import expand, extract
from .node_ids import machine_mark
from .signed_seal import short_id
from .signing import Signer

MAX_PINS = 16_384
"""Maximum number of certificates; further files are ignored."""
_SALT = b"covey pinned 1"
_KEY_SIZE = 32
_HINT_SIZE = 8
_NONCE_SIZE = 24


class Pin(Value):
    """One member's certificate."""

    public_key: bytes
    name: str
    signing_key: bytes | None
    """Its Ed25519 key; None in certificates that covey did not create."""
    path: str


class Pinned:
    """Trusts the keys whose certificates are in a directory.

    Args:
        directory: holds public certificates in czmq's format. Other files are reported and ignored, except hidden files
            and secret certificates next to their public ones.
        keys: our own pair, whose public certificate the other members need in their directories.

    Raises:
        OptionError: the directory cannot be read, or other users can write to it.
        KeyFileError: the key file cannot be read.
    """

    def __init__(self, directory: str | os.PathLike[str], keys: CurveKeys | str | os.PathLike[str]) -> None:
        self.directory = os.fspath(directory)
        self.keys = keys if isinstance(keys, CurveKeys) else CurveKeys.load(keys)
        self.machine: str = machine_mark(self.keys.public_bytes)
        self.pins, self.faults = self.read()
        """The result of the initial `read`."""

    def read(self) -> tuple[dict[bytes, Pin], list[str]]:
        """Return the current members by public key, and descriptions of files that are not valid certificates.

        Raises:
            OptionError: the directory cannot be read, or other users can write to it.
        """
        try:
            names = sorted(os.listdir(self.directory))
            reason = why_writable_by_others(self.directory)
        except OSError as error:
            reason = reason_of(error)
            raise OptionError(
                "pinned", f"{self.directory}: {reason}; must be a directory of certificates"
            ) from None
        if reason:
            raise OptionError(
                "pinned", f"other users can change {self.directory} and so make themselves members: {reason}"
            )
        pins: dict[bytes, Pin] = {}
        faults: list[str] = []
        for name in names:
            path = os.path.join(self.directory, name)
            if name.startswith(".") or not os.path.isfile(path):
                continue
            if name.endswith(SECRET_SUFFIX):
                if name.removesuffix(SECRET_SUFFIX) not in names:
                    faults.append(
                        f"{path}: a secret key, which only its owner may have; copy the public certificate instead"
                    )
                continue
            try:
                pin = _read_pin(path)
            except KeyFileError as error:
                faults.append(str(error))
                continue
            if len(pins) < MAX_PINS:
                pins[pin.public_key] = pin
        return pins, faults

    def __repr__(self) -> str:
        return f"Pinned({self.directory!r}, {self.keys!r})"


def _read_pin(path: str) -> Pin:
    info = describe(path, is_public=True)
    with as_key_file_error(path):
        # `read` has checked the parent folders, unless this is a symbolic link.
        reason = why_writable_by_others(path, folders=os.path.islink(path))
    if reason:
        raise KeyFileError(path, reason)
    try:
        signing_key = bytes.fromhex(info.metadata.get("covey-sign", ""))
    except ValueError:
        raise KeyFileError(path, "covey-sign is not a key") from None
    name = info.metadata.get("name") or os.path.basename(path)
    return Pin(info.public_key, name, signing_key if len(signing_key) == _KEY_SIZE else None, path)


class PinKeys:
    """Keys for announcements: each member seals with a key derived from its own public key and the mesh's name.

    So only nodes that have pinned a member can read its announcements. The signature proves that the member sent them.
    """

    def __init__(self, keys: CurveKeys, mesh: str) -> None:
        self._mesh = mesh
        self._hints: dict[bytes, bytes] = {}
        self._signers: dict[bytes, tuple[bytes, bytes]] = {}
        self._own = keys.public_bytes
        self._own_hint, self._own_key = _derive(keys.public_bytes, mesh)
        self._own_signer = (keys.public_bytes, Signer.of_member(keys).public_bytes)
        self.use({})

    def use(self, pins: Mapping[bytes, Pin]) -> None:
        """Use the keys of these members from now on."""
        derived = {key: _derive(key, self._mesh) for key in pins}
        self._hints = dict(derived.values())
        self._hints[self._own_hint] = self._own_key
        self._signers = {
            short_id(key): (key, pin.signing_key) for key, pin in pins.items() if pin.signing_key is not None
        }
        self._signers[short_id(self._own)] = self._own_signer

    def sealing_key(self, random: Callable[[int], bytes]) -> tuple[bytes, bytes]:
        """Return a nonce that begins with our hint, and the key that we seal with."""
        return self._own_hint + random(_NONCE_SIZE - _HINT_SIZE), self._own_key

    def opening_key(self, nonce: bytes) -> bytes | None:
        """Return the key of the member whose hint a nonce begins with."""
        return self._hints.get(nonce[:_HINT_SIZE])

    def is_behind(self, _nonce: bytes) -> bool:
        """Return False: members' keys do not change."""
        return False

    def signer(self, identity: bytes) -> tuple[bytes, bytes] | None:
        """Return the CURVE key and the signing key of a member, or None."""
        return self._signers.get(identity)


def pinned_psk(server_key: bytes, mesh: str) -> bytes:
    """Return NOISE's pre-shared key for connections to the owner of a pinned key, 32 bytes."""
    info = b"noise psk\0" + mesh.encode("utf-8", "surrogatepass")
    return expand(extract(_SALT, server_key), info, _KEY_SIZE)


def _derive(public_key: bytes, mesh: str) -> tuple[bytes, bytes]:
    output = expand(extract(_SALT, public_key), mesh.encode("utf-8", "surrogatepass"), _HINT_SIZE + _KEY_SIZE)
    return output[:_HINT_SIZE], output[_HINT_SIZE:]
