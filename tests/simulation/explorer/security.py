"""The security modes: each gives members their credentials, and some can change them while the mesh runs."""

import os
import time

import covey
from covey.security.secret import Successor
from covey.security.trust.authority import Authority
from covey.security.trust.patterns import Patterns
from covey.security.trust.permissions import Permissions
from covey.security.trust.pinned import Pinned
from tests.mesh.key_helpers import CertificateAuthority, Pins

MESH = "lab"
_DAY = 86_400


class Open:
    """No encryption. The other modes override what they support."""

    can_rotate = False
    can_revoke = False
    can_restrict = False
    informed = None
    """The member from which a revocation has to spread; None if all members read it from the same folder."""

    def __init__(self, folder):
        self._folder = folder

    def enroll(self, name, *, restricted):
        """Create a member's credentials. A restricted member may not subscribe to `private/`."""

    def credentials(self, name):
        """Return the arguments of `Node` for a new process of a member."""
        return {"trust": "open"}

    def is_outdated(self, name):
        """Return whether a member's folder lacks a revocation."""
        return False


class SharedSecret(Open):
    can_rotate = True

    def __init__(self, folder):
        super().__init__(folder)
        self._secret = covey.Secret.generate()

    def enroll(self, name, *, restricted):
        self._secret.save(self._folder / f"{name}.secret")

    def credentials(self, name):
        return {"secret": covey.Secret.load(self._folder / f"{name}.secret")}

    def rotate(self, names, delay):
        """Add the next secret to the files of some members, as `covey secret rotate` does."""
        begins = int(time.time() + delay)
        successor = Successor(os.urandom(32), begins, begins + _DAY)
        for path in (self._folder / f"{name}.secret" for name in names):
            secret = covey.Secret.load(path)
            secret.succeed(successor, time.time())
            secret.save(path, overwrite=True)
            # The real clock may not have ticked since the last change.
            os.utime(path, ns=(time.time_ns(),) * 2)

    def successor_of(self, name):
        return covey.Secret.load(self._folder / f"{name}.secret").successor


class PinnedKeys(Open):
    can_revoke = True

    def __init__(self, folder):
        super().__init__(folder)
        self._pins = Pins(folder)
        self._keys = {}

    def enroll(self, name, *, restricted):
        self._keys[name] = self._pins.member(name).keys

    def credentials(self, name):
        return {"trust": Pinned(self._pins.pinned, self._keys[name])}

    def revoke(self, name, informed):
        self._pins.unpin(name)


class Certificates(Open):
    can_revoke = True
    can_restrict = True

    def __init__(self, folder):
        super().__init__(folder)
        self._authority = CertificateAuthority(folder, MESH)

    def enroll(self, name, *, restricted):
        permissions = Permissions(subscribe=Patterns(("s/**", "k/**"))) if restricted else Permissions()
        self._authority.member(name, permissions, seconds=30 * _DAY)

    def credentials(self, name):
        return {"trust": Authority(self._folder / name)}

    def is_outdated(self, name):
        return self.informed is not None and not (self._folder / name / "revocations").exists()

    def revoke(self, name, informed):
        """Revoke a member, and copy the list to one other."""
        self.informed = informed
        self._authority.revoke(Authority(self._folder / name))
        with open(self._authority.issuer.revocations_path, "rb") as file:
            (self._folder / informed.name / "revocations").write_bytes(file.read())


MODES = {"open": Open, "secret": SharedSecret, "pinned": PinnedKeys, "authority": Certificates}
