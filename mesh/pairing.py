"""Words the advice to pair machines or accounts, for nodes and for `covey doctor`."""

from __future__ import annotations

from typing import TYPE_CHECKING

from covey.security.member_files import membership_advice, memberships
from covey.security.own_secret import is_own_secret
from covey.system.shell import shell_command

from .config import DEFAULT_MESH

if TYPE_CHECKING:
    from covey.security.secret import Secret


def pairing_remedy(secret: Secret, mesh: str, *, is_local: bool = False) -> str:
    """Return how to share a secret with a protected node; empty if the program has chosen its secret itself.

    Args:
        is_local: whether that node runs on this machine.
    """
    is_own = is_own_secret(secret)
    if not is_own and not secret.is_membership:
        return ""
    others = memberships().keys() - {mesh, DEFAULT_MESH} if is_own else ()
    if others and mesh == DEFAULT_MESH:
        return membership_advice(mesh)  # --mesh was probably forgotten.
    invite = invite_command(mesh)
    if is_local:
        remedy = f"pair accounts and services: run `{invite}`, and then `sudo covey join --system CODE`"
    elif is_own:
        remedy = f"pair them: run `{invite}` there, and the command that it prints here"
    else:
        remedy = f"add them: run `{invite}` here, and the command that it prints there"
    return f"{membership_advice(mesh)}; otherwise, {remedy}" if others else remedy


def invite_command(mesh: str, *options: str) -> str:
    """Return the command that invites a machine into a mesh."""
    selection = () if mesh == DEFAULT_MESH else ("--mesh", mesh)
    return shell_command("covey", "invite", *selection, *options)
