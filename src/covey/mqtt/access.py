"""Decides which clients may connect, and what they may do."""

from __future__ import annotations

import base64
import hmac
import os
import time
from collections.abc import Callable
from typing import Protocol

from covey.security.hkdf import expand, extract
from covey.security.secret import Secret
from covey.security.sodium import public_key_of
from covey.security.trust.permissions import UNRESTRICTED, Permissions
from covey.values import Value

from .filters import ANSWER, ERROR, OWN_TOPICS, SERVE, STATUS

PASSWORD_SIZE = 24
"""Characters of a password. Clients for small devices limit CONNECT to 128 octets."""
_OCTETS = PASSWORD_SIZE * 5 // 8
_PURPOSE = "mqtt password"
_FORMER_PASSWORDS = 30 * 86400
"""Seconds for which passwords of a replaced secret are still accepted."""


class Guest(Value):
    """A client that was let in."""

    name: str
    """As in its password; empty if none was asked for."""
    permissions: Permissions = UNRESTRICTED
    key: bytes = b""
    """The public key that its password stands for, if it has a certificate."""

    def may_publish(self, topic: str) -> bool:
        """Whether it may publish on a topic."""
        return self.permissions is UNRESTRICTED or self.permissions.publish.allows(topic)

    def may_subscribe(self, name: str) -> bool:
        """Whether it may read some topic that matches a filter, or offer the service that the filter stands for."""
        if self.permissions is UNRESTRICTED or name.startswith((ANSWER, ERROR, STATUS)):
            return True
        if name.startswith(SERVE):
            return self.permissions.offer.allows(name.removeprefix(SERVE).removesuffix("/+"))
        return self.permissions.subscribe.overlaps(name.partition("+")[0].partition("#")[0])

    def may_read(self, topic: str) -> bool:
        """Whether it may read a topic to which it subscribes."""
        if self.permissions is UNRESTRICTED or topic.startswith(OWN_TOPICS):
            return True
        return self.permissions.subscribe.allows(topic)

    def may_call(self, service: str) -> bool:
        """Whether it may call a service."""
        return self.permissions is UNRESTRICTED or self.permissions.call.allows(service)


class Access(Protocol):
    """What a broker asks when a client connects."""

    def admit(self, name: str, password: bytes) -> Guest | str:
        """Return the client with a name and password, or the reason to refuse it."""
        ...

    def still_admits(self, guest: Guest) -> bool:
        """Whether a client that was let in may stay."""
        ...


class Everybody:
    """Lets in every client, as an open mesh lets in every node."""

    def admit(self, name: str, password: bytes) -> Guest | str:
        """Return the client."""
        del password
        return Guest(name)

    def still_admits(self, guest: Guest) -> bool:
        """Return True."""
        return guest is not None


class SecretPasswords:
    """Lets in clients with a password from the secret of the mesh, which every member can compute.

    Args:
        secret: of the mesh.
        mesh: its name.
        note_former: called with the name of a client that uses a password of the secret before this one.
    """

    def __init__(self, secret: Secret, mesh: str, note_former: Callable[[str], None]) -> None:
        self._secret = secret
        self._mesh = mesh
        self._note_former = note_former

    def admit(self, name: str, password: bytes) -> Guest | str:
        """Return the client with a name and password, or the reason to refuse it."""
        secrets = list(self._secret.in_use)
        successor = self._secret.successor
        if successor is not None and time.time() < successor.ends + _FORMER_PASSWORDS:
            secrets.append(self._secret)
        for one in secrets:
            if hmac.compare_digest(password_of(one, self._mesh, name).encode(), password):
                if one != secrets[0]:
                    self._note_former(name)
                return Guest(name)
        return (
            f"its password is wrong; `covey mqtt password {name}` prints the right one"
            if name
            else "it sent no name and password; `covey mqtt password NAME` prints one"
        )

    def still_admits(self, guest: Guest) -> bool:
        """Return True: a new secret counts for new connections."""
        return guest is not None


class CertifiedGuests:
    """Lets in clients whose password stands for a key that is pinned or certified as a guest's.

    Args:
        permissions_of: returns the permissions of a guest by its public key, 32 octets; None if there is no such guest.
    """

    def __init__(self, permissions_of: Callable[[bytes], Permissions | None]) -> None:
        self._permissions_of = permissions_of

    def admit(self, name: str, password: bytes) -> Guest | str:
        """Return the client with a name and password, or the reason to refuse it."""
        key = public_key_of(key_of(password))
        permissions = self._permissions_of(key)
        return "no guest has its password" if permissions is None else Guest(name, permissions, key)

    def still_admits(self, guest: Guest) -> bool:
        """Whether the guest's certificate is still valid, and permits the same."""
        return self._permissions_of(guest.key) == guest.permissions


def password_of(secret: Secret, mesh: str, name: str) -> str:
    """Return the password of a client in a mesh with a secret."""
    key = hmac.digest(secret.derive(_PURPOSE, mesh), name.encode(), "sha256")
    return base64.b32encode(key[:_OCTETS]).decode().lower()


def new_password() -> str:
    """Return a random password for a guest of an authority, or one that is pinned."""
    return base64.b32encode(os.urandom(_OCTETS)).decode().lower()


def key_of(password: bytes) -> bytes:
    """Return the secret key that a guest's password stands for. Its public key is in the guest's certificate."""
    return expand(extract(b"covey mqtt 1", password), b"guest", 32)
