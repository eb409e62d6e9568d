"""Lets a command store a membership for this account or for the whole machine."""

import functools
import os
from contextlib import suppress
from typing import Any

import click
from msgspec.structs import replace

from covey.errors import KeyFileError
from covey.security.member_files import (
    SYSTEM_GROUP,
    SYSTEM_VARIABLE,
    Store,
    has_system_store,
    modes_in,
    sharing_command,
    stores,
    system_store,
    user_store,
)
from covey.system.accounts import group_id, group_name, invoking_account, own_uid
from covey.system.permissions import is_shared_folder
from covey.system.shell import shell_command

from .advice import printable
from .options import Command
from .output import write_notice


def store_options(command: Command) -> Command:
    """Add --system and --system-group, passed to the command as `store`."""

    @click.option(
        "--system",
        is_flag=True,
        help="Use the machine's membership in /etc/covey, which services and other accounts share. Needs root.",
    )
    @click.option(
        "--system-group",
        metavar="GROUP",
        help=f"With --system: the group of accounts that may use it. Default: {SYSTEM_GROUP} if that group exists,"
        " else the personal group of the user behind sudo.",
    )
    @functools.wraps(command)
    def with_store(*args: Any, system: bool, system_group: str | None, **kwargs: Any) -> Any:
        if system_group is not None and not system:
            raise click.UsageError("--system-group needs --system")
        return command(*args, store=writable_system_store(system_group) if system else user_store(), **kwargs)

    return with_store


def writable_system_store(group: str | None = None) -> Store:
    """Return the machine's store. Raises click.UsageError if it cannot be changed, before a code is used up."""
    if not has_system_store():
        raise click.UsageError(
            f"on Windows, --system needs {SYSTEM_VARIABLE}, a folder that you have protected"
        )
    store = system_store()
    existing = os.path.abspath(store.path)
    while not os.path.lexists(existing) and existing != os.path.dirname(existing):
        existing = os.path.dirname(existing)
    if not os.access(existing, os.W_OK, effective_ids=os.access in os.supports_effective_ids):
        remedy = "it is read-only" if own_uid() == 0 else "run the command with sudo"
        raise click.UsageError(f"--system cannot write to {existing}: {remedy}")
    if group is None:
        return store
    if own_uid() != 0:
        raise click.UsageError("only root can share a membership with a group: run the command with sudo")
    if (gid := group_id(group)) is None:
        create = shell_command("sudo", "groupadd", "--system", group)
        raise click.UsageError(f"there is no group {group!r}; create it with: {create}")
    return replace(store, group=gid)


def report_access(store: Store, mesh: str) -> None:
    """Say who can use a new membership, and which other membership of that mesh it hides or is hidden by."""
    folder = store.folder(mesh)
    is_for_root = store.scope == "user" and own_uid() == 0
    if store.scope == "machine" and is_shared_folder(status := os.stat(folder)):
        write_notice(printable(f"{folder}: {_readers(folder, status.st_gid)}"))
    elif is_for_root and invoking_account() and os.stat(folder).st_uid == 0:
        write_notice(
            "only root is a member; for your own account omit sudo, and for all accounts add --system"
        )
    for other in stores():
        with suppress(KeyFileError):
            if other.path != store.path and modes_in(other.folder(mesh)):
                effect = "uses that one until `covey leave`" if store.scope == "machine" else "remains one"
                write_notice(
                    printable(f"{other.holder} has a membership in {other.folder(mesh)}, and {effect}")
                )


def _readers(folder: str, gid: int) -> str:
    if gid == 0:
        return f"only root can use it; to share it with a group: sudo chgrp -R GROUP {shell_command(folder)}"
    group = shell_command(group_name(gid))
    _, command = sharing_command(folder, gid, "USER")
    return f"root and the group {group} can use it; to add an account: {command}, then log in again"
