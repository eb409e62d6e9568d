"""Finds the authority that this machine holds for a mesh, and this machine's own membership of that mesh."""

import functools
import os
from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager, suppress

import click
from msgspec.structs import replace

from covey.errors import KeyFileError
from covey.mesh.environment import MeshOptions, StoredSeeds
from covey.mesh.trust.choice import TrustOptions
from covey.security.member_files import modes_in, stored_modes
from covey.security.trust.authority import MEMBERSHIP_FILE
from covey.security.trust.issuer import Issuer
from covey.security.trust.issuer_folder import SIGNING_KEY_FILE, read_mesh
from covey.security.trust.membership import MEMBERSHIP_TITLE, Membership
from covey.security.trust.signing import read_document
from covey.tools.certificates import AUTHORITY_VARIABLE, authorities_here, opened_authority, used_authorities
from covey.tools.options import mesh_argument
from covey.tools.passphrases import Passphrases


class HeldAuthority:
    """An authority's folder on this machine.

    Args:
        options: the command's settings, in which `--authority` may name this folder instead of a membership.
    """

    def __init__(self, folder: str, options: MeshOptions) -> None:
        self.folder = folder
        self.mesh = read_mesh(folder)
        self._options = options
        self._passphrase = _passphrase_source()
        if options.mesh_is_given and options.mesh != self.mesh:
            raise click.UsageError(f"{folder} is the authority of {self.mesh!r}, not of {options.mesh!r}")

    def open(self) -> AbstractContextManager[Issuer]:
        """Return `opened_authority`. The passphrase is asked for only once."""
        return opened_authority(self.folder, self._passphrase)

    def member_options(self) -> MeshOptions | None:
        """Return the settings for a node of this authority's mesh; None if this account is no member.

        Raises:
            KeyFileError: the membership cannot be read.
        """
        options = self._options
        given = options.trust.authority
        is_given = given is not None and "authority" in modes_in(given)
        if not is_given and "authority" not in stored_modes(self.mesh):
            return None
        trust = TrustOptions("authority", authority=given if is_given else None, passphrase=self._passphrase)
        seeds = StoredSeeds(trust.stored_seeds(self.mesh)) if options.uses_stored_seeds else options.seeds
        return replace(options, mesh=self.mesh, mesh_is_given=True, trust=trust, seeds=seeds)


def held_authority(options: MeshOptions) -> HeldAuthority | None:
    """Return the authority that a command's settings select; None if they select a mesh without one.

    Raises:
        click.UsageError: the mesh has an authority, but this machine has no folder of it, or several.
    """
    trust = options.trust
    if trust.authority is not None and _is_authority(trust.authority):
        return HeldAuthority(trust.authority, options)
    # An account that has joined nothing may still hold an authority.
    if trust.mode != "authority" and not trust.source.is_private:
        return None
    if named := os.environ.get(AUTHORITY_VARIABLE):
        return HeldAuthority(named, options)
    mesh = _selected_mesh(options)
    is_any_mesh = trust.source.is_private and not options.mesh_is_given
    here = authorities_here() if is_any_mesh else _of_mesh(authorities_here(), mesh)
    folders = here or _of_mesh(used_authorities(), mesh)
    if len(folders) > 1:
        raise click.UsageError(f"which authority? there are {', '.join(folders)}; give --authority DIR")
    if folders:
        return HeldAuthority(folders[0], options)
    if trust.source.is_private:
        return None
    raise click.UsageError(
        "only this mesh's authority lists and removes its members: run this command on the machine that holds the "
        f"authority's folder, with --authority DIR. Here, `covey peers{mesh_argument(mesh)}` lists what runs"
    )


def _selected_mesh(options: MeshOptions) -> str:
    """Return the mesh's name, which is that in the certificate if only a membership's folder is given."""
    if options.mesh_is_given or options.trust.authority is None:
        return options.mesh
    path = os.path.join(options.trust.authority, MEMBERSHIP_FILE)
    return read_document(path, MEMBERSHIP_TITLE, Membership.decode).certificate.mesh


def _is_authority(folder: str) -> bool:
    return os.path.lexists(os.path.join(folder, SIGNING_KEY_FILE))


def _of_mesh(folders: Iterable[str], mesh: str) -> list[str]:
    found = []
    for folder in folders:
        with suppress(
            KeyFileError
        ):  # A folder that was used earlier may be on a USB stick that is unplugged.
            if read_mesh(folder) == mesh:
                found.append(folder)
    return found


def _passphrase_source() -> Callable[[str], bytes]:
    """Return the command's source of passphrases. It asks once for each file, and reads a pipe only once."""
    given = click.get_current_context().params
    passphrases = Passphrases(given["passphrase_file"], given["passphrase_fd"])
    cached = functools.cache(passphrases)
    return lambda path: cached("" if passphrases.is_given else path)
