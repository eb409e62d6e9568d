"""`covey leave`: remove a membership."""

import os
import re
import sys
from contextlib import suppress

import click

from covey.errors import CoveyError, KeyFileError
from covey.mesh.environment import VARIABLES
from covey.security.curve.protection import Protection, describe
from covey.security.member_files import (
    MEMBER_FILES,
    SECRET_FILE,
    SEEDS_FILE,
    Store,
    find_store,
    memberships,
    modes_in,
    stores,
)
from covey.security.member_record import MEMBER_FILE
from covey.security.os_key_store import delete_secret
from covey.security.secret import Secret
from covey.security.trust.authority import GUEST_SUFFIX, KEY_FILE, REQUEST_FILE, REVOCATIONS_FILE
from covey.security.trust.issuer_folder import SIGNING_KEY_FILE
from covey.security.z85 import encode_z85
from covey.system.entries import resolved
from covey.system.files import LOCK_FILE
from covey.system.shell import shell_command
from covey.tools.advice import printable
from covey.tools.options import DEFAULT_MESH, json_option
from covey.tools.output import write_json, write_line, write_notice
from covey.tools.stores import writable_system_store

_BACKUP_SUFFIX = re.compile(r"\.\d{8}T\d{6}(-\d+)?$")
_KEY_FILES = (KEY_FILE, f"{KEY_FILE}_secret", REQUEST_FILE)
_COMMON_FILES = (
    SECRET_FILE,
    MEMBER_FILE,
    *MEMBER_FILES["authority"],
    SEEDS_FILE,
    "mqtt-certificate.pem",
    "mqtt-key.pem",
)


@click.command(short_help="Remove a membership.")
@click.argument("name", metavar="[MESH]", required=False)
@click.option(
    "--mesh", metavar="MESH", help=f"The same as the argument. Default: COVEY_MESH, or {DEFAULT_MESH}."
)
@click.option(
    "--system", is_flag=True, help="Remove the machine's membership instead of this account's. Needs root."
)
@click.option("--yes", is_flag=True, help="Do not ask for confirmation on a terminal.")
@json_option
def command(name: str | None, mesh: str | None, *, system: bool, yes: bool, as_json: bool) -> None:
    """Delete this account's secret or keys for MESH.

    Nodes that are running stay in the mesh until they stop. The other members are not told: to exclude a machine that
    may have kept a copy, run `covey remove NAME` on another one.
    """
    if name and mesh and name != mesh:
        raise click.UsageError("give either MESH or --mesh")
    mesh = name or mesh or os.environ.get(VARIABLES["mesh"]) or DEFAULT_MESH
    store = _store_to_leave(mesh, system=system)
    folder = store.folder(mesh)
    if not yes and sys.stdin.isatty():
        click.confirm(
            printable(f"Delete the membership in {folder}? To return, you need a new code."),
            abort=True,
            err=True,
        )
    _delete(folder)
    if as_json:
        write_json({"left": mesh, "folder": folder})
    else:
        write_line(printable(f"{store.holder} has left the mesh {mesh!r}"))
    with suppress(KeyFileError):
        if (other := find_store(mesh)) is not None:
            notice = f"new nodes use the membership of {other.holder}, in {other.folder(mesh)}"
        else:
            notice = f"from now on, new nodes of a mesh named {mesh!r} are private to this account"
        write_notice(printable(notice))


def _store_to_leave(mesh: str, *, system: bool) -> Store:
    own = [store for store in stores() if store.scope != "machine"]
    candidates = [writable_system_store()] if system else own
    for store in candidates:
        if os.path.basename(store.folder(mesh)) in store.meshes():
            return store
    others = memberships()
    if mesh in others:
        words = ("covey", "leave", mesh) if system else ("sudo", "covey", "leave", "--system", mesh)
        raise click.UsageError(f"that membership belongs to {others[mesh].holder}: {shell_command(*words)}")
    advice = f"; there is one of {', '.join(map(repr, others))}" if others else ""
    raise click.UsageError(f"there is no membership of the mesh {mesh!r}{advice}")


def _delete(folder: str) -> None:
    """Delete covey's files, and the folder unless it has others. Links are deleted, but not their targets."""
    if not os.path.isdir(folder):
        _unlink(folder)  # A link whose target is gone.
        return
    present = os.listdir(folder)
    names = list(_COMMON_FILES)
    if SIGNING_KEY_FILE not in present:  # Otherwise they belong to an authority that shares the folder.
        names += [REVOCATIONS_FILE, LOCK_FILE]
    # A secret mesh has keys only for a pending request, which is to be accepted next.
    if "authority" in modes_in(folder):
        names += [*_KEY_FILES, *(name for name in present if name.endswith(GUEST_SUFFIX))]
        with suppress(CoveyError):
            key = describe(os.path.join(folder, KEY_FILE))
            if key.protection is Protection.KEY_STORE:
                delete_secret(encode_z85(key.public_key))
    Secret.discard_state(os.path.join(folder, SECRET_FILE))
    for name in present:
        if _BACKUP_SUFFIX.sub("", name) in names:
            _unlink(os.path.join(folder, name))
    if os.listdir(folder):
        write_notice(printable(f"{folder} has other files, which were kept"))
    elif os.path.islink(folder):
        _unlink(folder)
    else:
        with resolved(folder, follow=False) as entry:
            os.rmdir(entry.name, dir_fd=entry.folder)


def _unlink(path: str) -> None:
    with resolved(path, follow=False) as entry:
        os.unlink(entry.name, dir_fd=entry.folder)
