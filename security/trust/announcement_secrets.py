"""Announcement secrets for meshes with an authority. Each revocation list introduces a new one.

::

    secret of list n = SHA-256("covey epoch 1" 00, secret of list n + 1)

Only the authority can compute later secrets, but every member can compute earlier ones. So a new member can decrypt the
announcements of one that was offline for years, while a revoked member cannot decrypt those of any member that has the
new list. The nonce of a datagram carries the number of its secret's list, masked so that outsiders cannot read it
(`docs/internals/wire/protected-mesh.md`)::

    0              2               24
    | number XOR m | random bytes |      m = BLAKE2s(random bytes, key of the first secret), 2 bytes

The *key block* of each revocation list delivers the new secret to the remaining members only::

    public key (32)   for each member: short id of its key (8)  box (48)

Each box is a NaCl box with the secret, from a key pair made for this key block to the member's key. The nonce is zero,
because no two boxes have the same pair of keys.
"""

import hashlib
from collections import Counter
from collections.abc import Callable, Iterable
from copy import copy
from typing import TYPE_CHECKING, ClassVar, NoReturn

from nacl.bindings import crypto_box, crypto_box_open
from nacl.exceptions import CryptoError

from covey.errors import OptionError
from covey.util.bounded import BoundedTable
from covey.util.values import Value

from ..curve.keys import CurveKeys
from ..secret import SECRET_SIZE, Secret
from ..sodium import new_key_pair
from .certificate import MAX_KEY_BLOCK, RevocationList
from .signed_seal import short_id

if TYPE_CHECKING:
    from .registry import MemberRegistry

_CHAIN_LABEL = b"covey epoch 1\0"
_MAX_UNREADABLE = 32
"""How many recent datagrams sealed with the secret of an unknown list are remembered."""
_UNREADABLE_LIFETIME = 15.0
"""Seconds for which such a datagram counts. Nothing authenticates it, so it must not delay new nodes for good. Members
that really have a newer list are heard far more often, even in a large mesh."""
_MIN_SIGHTINGS = 3
"""A missed list is inferred if this many of those datagrams refer to it."""
_MAX_LISTS_AHEAD = 64
"""Fewer datagrams suffice for a list that is at most this far ahead of ours, which one in a thousand is by chance."""
_NUMBER_SIZE = 2
_RANDOM_SIZE = 22


class EpochSecret(Value):
    """The secret of one revocation list, from which those of all earlier lists can be derived."""

    _hidden_fields: ClassVar = frozenset({"value"})

    number: int
    """The list's number."""
    value: bytes
    """The secret, 32 bytes."""

    def chain_back_to(self, number: int) -> list[bytes]:
        """Return the secrets from this one back to that of list `number`, which must not be a later one."""
        secrets = [self.value]
        for _ in range(self.number - number):
            secrets.append(hashlib.sha256(_CHAIN_LABEL + secrets[-1]).digest())
        return secrets

    def __reduce__(self) -> NoReturn:
        raise TypeError("a secret cannot be pickled")

    def at(self, number: int) -> EpochSecret:
        """Return the secret of an earlier list."""
        return EpochSecret(number, self.chain_back_to(number)[-1])


class EpochKeys:
    """Keys for announcements: those that all members share, and the verifying keys in their certificates.

    Args:
        clock: returns monotonic seconds.
    """

    def __init__(
        self, secret: EpochSecret, mesh: str, registry: MemberRegistry, clock: Callable[[], float]
    ) -> None:
        self._clock = clock
        self._mesh = mesh
        self._registry = registry
        self._secrets = secret.chain_back_to(0)[::-1]
        """The secrets by the number of their list."""
        self._keys: dict[int, bytes] = {}
        self.first = Secret(self._secrets[0])
        """Every current and former member has this secret, so it protects nothing confidential."""
        self._mask_key = self.first.derive("epoch", mesh)
        self.sealing_number = secret.number
        """The number of the list whose secret we seal with."""
        self.on_rumour: Callable[[], None] = lambda: None
        """Called after a datagram that may have changed `missing`."""
        self._unreadable: BoundedTable[bytes, tuple[int, float]] = BoundedTable(_MAX_UNREADABLE)
        """The list number and the monotonic time of the latest datagrams that we could not open, by their nonces."""

    @property
    def newest(self) -> int:
        """The number of the newest list whose secret we have."""
        return len(self._secrets) - 1

    def with_first_secret(self) -> EpochKeys:
        """Return the same keys, but sealing with the first secret, which members without the newest list can open."""
        keys = copy(self)
        keys.sealing_number = 0
        return keys

    def learn(self, secret: EpochSecret) -> bool:
        """Add a secret for decrypting announcements. Return whether it is new and belongs to our chain."""
        if secret.number <= self.newest:
            return False
        *fresh, known = secret.chain_back_to(self.newest)
        if known != self._secrets[-1]:
            return False
        self._secrets += reversed(fresh)
        return True

    def sealing_key(self, random: Callable[[int], bytes]) -> tuple[bytes, bytes]:
        """Return a nonce and the key to seal with."""
        rest = random(_RANDOM_SIZE)
        number = self.sealing_number.to_bytes(_NUMBER_SIZE, "big")
        nonce = self._masked(number, rest) + rest
        return nonce, self._key(self.sealing_number)

    def opening_key(self, nonce: bytes) -> bytes | None:
        """Return the key for a datagram with this nonce; None for an outsider's, or if we lack the list."""
        key = self.known_key(nonce)
        if key is None and nonce not in self._unreadable:  # A stored record may be read again and again.
            self._unreadable[nonce] = self._number_in(nonce), self._clock()
            self.on_rumour()
        return key

    def known_key(self, nonce: bytes) -> bytes | None:
        """Like `opening_key`, but take no note of an unreadable datagram, so that any thread may call this."""
        number = self._number_in(nonce)
        return self._key(number) if number <= self.newest else None

    def missing(self) -> int:
        """Return the number of a newer list that members use here and that we lack; 0 for none.

        Datagrams from another mesh decode to random list numbers, so a number counts only if it is seen repeatedly,
        or if it is near ours and no datagram has another one. A short program cannot wait for repetitions.
        """
        since = self._clock() - _UNREADABLE_LIFETIME
        recent = [number for number, heard_at in self._unreadable.values() if heard_at > since]
        numbers = Counter(number for number in recent if number > self.newest)
        if not numbers:
            return 0
        commonest, count = numbers.most_common(1)[0]
        is_near = commonest <= self.newest + _MAX_LISTS_AHEAD
        needed = min(_MIN_SIGHTINGS, len(recent)) if is_near else _MIN_SIGHTINGS
        return commonest if count >= needed else 0

    def is_behind(self, nonce: bytes) -> bool:
        """Whether the sender of this nonce has an older list, and so may be unable to read our announcements."""
        return self._number_in(nonce) < self.sealing_number

    def signer(self, identity: bytes) -> tuple[bytes, bytes] | None:
        """Return the CURVE key and the signing key of a member whose certificate we have, or None."""
        certificate = self._registry.by_short_id(identity)
        return (certificate.curve_key, certificate.signing_key) if certificate is not None else None

    def _number_in(self, nonce: bytes) -> int:
        return int.from_bytes(self._masked(nonce[:_NUMBER_SIZE], nonce[_NUMBER_SIZE:]), "big")

    def _masked(self, number: bytes, rest: bytes) -> bytes:
        mask = hashlib.blake2s(rest, key=self._mask_key, digest_size=_NUMBER_SIZE).digest()
        return bytes((number[0] ^ mask[0], number[1] ^ mask[1]))

    def _key(self, number: int) -> bytes:
        key = self._keys.get(number)
        if key is None:
            key = Secret(self._secrets[number]).derive("signed announcement", self._mesh)
            self._keys[number] = key
        return key


_KEY_SIZE = 32
_ID_SIZE = 8
_ENTRY_SIZE = _ID_SIZE + SECRET_SIZE + 16
_NONCE = bytes(24)


def make_key_block(secret: bytes, members: Iterable[bytes]) -> bytes:
    """Return a key block with a secret for these public keys. Raises OptionError if there are too many."""
    public, own = new_key_pair()
    key_block = public + b"".join(short_id(key) + crypto_box(secret, _NONCE, key, own) for key in members)
    if len(key_block) > MAX_KEY_BLOCK:
        raise OptionError("members", f"at most {MAX_KEY_BLOCK // _ENTRY_SIZE} can receive a new secret")
    return key_block


def secret_in(revocations: RevocationList, keys: CurveKeys) -> EpochSecret | None:
    """Return the secret in a list's key block, or None if there is none for us."""
    key_block = revocations.key_block
    wanted = short_id(keys.public_bytes)
    for at in range(_KEY_SIZE, len(key_block), _ENTRY_SIZE):
        if key_block[at : at + _ID_SIZE] == wanted:
            box = key_block[at + _ID_SIZE : at + _ENTRY_SIZE]
            try:
                secret = crypto_box_open(box, _NONCE, key_block[:_KEY_SIZE], keys.secret_bytes)
            except CryptoError:
                continue  # It is for another key with the same short id.
            return EpochSecret(revocations.number, secret)
    return None
