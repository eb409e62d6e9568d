"""Replaces a mesh's secret wherever this machine stores it, because each copy would still let former members in."""

import os
from collections.abc import Sequence
from contextlib import suppress

from covey.errors import KeyFileError
from covey.security.member_files import SECRET_FILE, save_seeds, stores
from covey.security.secret import Secret
from covey.system.files import locked

from .advice import printable
from .membership import backup_suffix
from .output import write_notice
from .pairing.exchange import different_memberships, merged_with_stored, replace_command


def overwrite_secret(path: str, mesh: str, secret: Secret) -> Secret:
    """Write a secret to a file, and keep a backup; return the former secret."""
    with locked(os.path.dirname(os.path.abspath(path))):
        backup = path + backup_suffix([path])
        # The file is overwritten, not moved: it keeps its owner, and no starting node finds it missing.
        former = Secret.load(path)
        former.save(backup)
        secret.save(path, overwrite=True)
    write_notice(printable(f"replaced the secret of {mesh}: {path}; the old one is in {backup}"))
    return former


def replace_copies(mesh: str, former: Secret, secret: Secret, seeds: Sequence[str] = ()) -> None:
    """Give `secret` and `seeds` to the memberships that have `former`, as far as this user may."""
    for store in stores():
        path = os.path.join(store.folder(mesh), SECRET_FILE)
        with suppress(KeyFileError, OSError):
            if merged_with_stored(former, path) is not None:
                save_seeds(mesh, seeds, store)  # Running nodes read them when they find the new secret.
                overwrite_secret(path, mesh, secret)


def report_other_secrets(mesh: str, secret: Secret) -> None:
    """Name the memberships on this machine that may lack a new secret, and the commands that replace them."""
    for store in different_memberships(mesh, secret):
        write_notice(
            printable(
                f"{store.holder} may have another secret of this mesh. If you are removing a machine, that one still "
                f"lets it in; with a new code, replace it too: {replace_command(store)}"
            )
        )
