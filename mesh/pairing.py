"""Composes the advice on pairing machines or accounts, for nodes and for `covey doctor`."""

import os
from shlex import quote
from typing import TYPE_CHECKING

from covey.discovery.seeds import seed_endpoint
from covey.endpoint import parse_tcp
from covey.security.member_files import (
    SECRET_FILE,
    SecretSource,
    membership_advice,
    memberships,
    system_store,
)
from covey.system.shell import shell_command

from .config import DEFAULT_MESH

if TYPE_CHECKING:
    from covey.security.secret import Secret


def pairing_remedy(secret: Secret, mesh: str, *, is_local: bool = False) -> str:
    """Return how to share a secret with a protected node; empty if the program has chosen its secret itself.

    Args:
        is_local: whether that node runs on this machine.
    """
    if secret.member is not None and not secret.member.is_member:
        return removal_advice(mesh, secret.path)
    if secret.source is SecretSource.GIVEN:
        return ""
    others = memberships().keys() - {mesh, DEFAULT_MESH} if secret.source.is_private else ()
    if others and mesh == DEFAULT_MESH:
        return membership_advice(mesh)  # --mesh was probably forgotten.
    invite = invite_command(mesh)
    if not secret.source.is_private:
        # Neither side can tell whose secret is newer, and inviting with the older one would undo a removal.
        newcomer = "an account" if is_local else "a machine"
        remedy = (
            f"{outdated_secret_remedy(secret, mesh, is_local=is_local)}; "
            f"{newcomer} that was never paired joins with the command that `{invite}` prints on a member"
        )
    elif is_local:
        remedy = f"pair them: run `{invite}`, and the command that it prints in the other account"
    else:
        remedy = f"pair them: run `{invite}` there, and the command that it prints here"
    if is_local:
        remedy += "; for services and all accounts, run `sudo covey join --system CODE` instead"
    return f"{membership_advice(mesh)}; otherwise, {remedy}" if others else remedy


def outdated_secret_remedy(secret: Secret, mesh: str, *options: str, is_local: bool = False) -> str:
    """Return how a member that has missed a replacement of the secret gets the new one.

    Args:
        options: those of `covey invite` on the other side.
        is_local: whether the other side is an account of this machine.
    """
    condition = "the secret was replaced without this account"
    if not is_local:
        condition = "this machine was off while the secret was replaced"
    invite = invite_command(mesh, *options)
    return f"if {condition}, run `{invite}` there, and {_join_step(secret.path, replaces=True)}"


def removal_advice(mesh: str, secret_path: str) -> str:
    """Return what a machine says once it has learned that a removal excludes the membership with this file."""
    return (
        f"this machine was removed from the mesh {mesh!r}, or was not listed when another one was removed; to return, "
        f"run `{invite_command(mesh)}` on a member, and {_join_step(secret_path)}"
    )


def _join_step(secret_path: str, *, replaces: bool = False) -> str:
    """Return how to enter a code so that the membership with this file is paired again."""
    if belongs_to_machine(secret_path):
        return f"`sudo covey join CODE{' --replace' if replaces else ''} --system` here"
    return f"the command that it prints here{', with --replace' if replaces else ''}"


def belongs_to_machine(secret_path: str) -> bool:
    """Whether a secret's file is that of a machine's membership, which only `sudo` with `--system` can change."""
    return os.path.dirname(os.path.dirname(secret_path)) == os.path.normpath(system_store().path)


def seed_remedy(secret: Secret, mesh: str, seed: str) -> str:
    """Return how a seed's machine gets this mesh's secret. A seed relays no invitation into another mesh."""
    options = ("--seed", seed.removeprefix("tcp://"))
    if secret.source.is_private:
        invite = invite_command(mesh, *options)
        return f"if it is not paired yet, run `{invite}` on the seed's machine, and the command that it prints here"
    host = parse_tcp(seed_endpoint(seed), for_bind=False).host
    folder = f".config/covey/{mesh}"
    store = f"umask 077 && mkdir -p {quote(folder)} && cat > {quote(f'{folder}/{SECRET_FILE}')}"
    copy = f"{shell_command('ssh', host, store)} < {shell_command(secret.path or 'FILE')}"
    return (
        f"{outdated_secret_remedy(secret, mesh, *options)}; "
        f"if the seed was never a member, copy the secret to the account that runs it, and restart it: {copy}"
    )


def invite_command(mesh: str, *options: str) -> str:
    """Return the command that invites a machine into a mesh."""
    return mesh_command("invite", mesh, *options)


def mesh_command(verb: str, mesh: str, *options: str) -> str:
    """Return a command of covey that selects a mesh."""
    selection = () if mesh == DEFAULT_MESH else ("--mesh", mesh)
    return shell_command("covey", verb, *selection, *options)
