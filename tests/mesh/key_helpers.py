"""Test helpers for meshes whose members have long-term keys."""

import os
import time
from pathlib import Path

from covey.mesh import Node
from covey.security.curve.keys import CurveKeys
from covey.security.curve.protection import save_keys
from covey.security.trust.authority import KEY_FILE, MEMBERSHIP_FILE, Authority
from covey.security.trust.certificate import ROTATION_TITLE, Certificate
from covey.security.trust.issuer import Issuer
from covey.security.trust.membership import MEMBERSHIP_TITLE
from covey.security.trust.permissions import UNRESTRICTED, Permissions
from covey.security.trust.pinned import Pinned
from covey.security.trust.signing import Signer, enarmor

__all__ = ["CertificateAuthority", "Pins"]


class Pins:
    """A directory of pinned keys that all nodes of a test share, and their key pairs."""

    def __init__(self, folder: Path) -> None:
        self.keys = folder / "keys"
        self.pinned = folder / "pinned"
        self.keys.mkdir()
        self.pinned.mkdir()

    def member(self, name: str, *, pin: bool = True) -> Pinned:
        """Create a member, and optionally pin its key."""
        keys = CurveKeys.generate()
        metadata = {"name": name, "covey-sign": Signer.of_member(keys).public_bytes.hex()}
        save_keys(keys, self.keys / name, metadata)
        if pin:
            self.pin(name)
        return Pinned(self.pinned, keys)

    def pin(self, name: str) -> None:
        """Atomically add a member's certificate to the directory."""
        copy = self.keys / f"{name}.copy"
        copy.write_text((self.keys / name).read_text())
        os.rename(copy, self.pinned / name)

    def unpin(self, name: str) -> None:
        """Remove a member's certificate from the directory."""
        os.unlink(self.pinned / name)


def advance_clocks(seconds: float, *nodes: Node) -> None:
    """Advance the clocks against which the nodes check certificates."""
    for node in nodes:
        node._config.trust._clock = lambda: time.time() + seconds


class CertificateAuthority:
    """An authority, and the folders of the members that it has certified."""

    def __init__(self, folder: Path, mesh: str = "lab") -> None:
        self.folder = folder
        self.mesh = mesh
        self.issuer = Issuer.create(folder / f"authority of {mesh}", mesh, None)

    def member(
        self, name: str, permissions: Permissions = UNRESTRICTED, *, seconds: float = 3600.0
    ) -> Authority:
        """Certify a new member for the given number of seconds."""
        folder = self.folder / name
        folder.mkdir()
        keys = CurveKeys.generate()
        keys.save(folder / KEY_FILE)
        self.certify(name, permissions, seconds=seconds)
        return Authority(folder)

    def certify(
        self,
        name: str,
        permissions: Permissions = UNRESTRICTED,
        *,
        seconds: float = 3600.0,
        ago: float = 10.0,
    ) -> None:
        """Write a membership into a member's folder, valid from `ago` seconds ago until `seconds` from now."""
        keys = CurveKeys.load(self.folder / name / KEY_FILE)
        now = int(time.time())
        certificate = Certificate(
            self.mesh,
            name,
            os.urandom(8),
            int(now - ago),
            int(now + seconds),
            keys.public_bytes,
            Signer.of_member(keys).public_bytes,
            ("tester",),
            permissions,
        )
        text = enarmor(MEMBERSHIP_TITLE, self.issuer.issue(certificate))
        if self.issuer.rotation is not None:
            text += enarmor(ROTATION_TITLE, self.issuer.rotation_data)
        copy = self.folder / name / ".membership"
        copy.write_text(text)
        os.rename(copy, self.folder / name / MEMBERSHIP_FILE)

    def revoke(self, member: Authority) -> bytes:
        """Revoke a member's key and return the new list."""
        return self.issuer.revoke([member.keys.public_bytes], int(time.time())).encode()
