"""Composes the advice on pairing machines or accounts, for nodes and for `covey doctor`."""

from __future__ import annotations

from shlex import quote
from typing import TYPE_CHECKING

from covey.discovery.seeds import seed_endpoint
from covey.endpoint import parse_tcp
from covey.security.member_files import SECRET_FILE, SecretSource, membership_advice, memberships
from covey.system.shell import shell_command

from .config import DEFAULT_MESH

if TYPE_CHECKING:
    from covey.security.secret import Secret


def pairing_remedy(secret: Secret, mesh: str, *, is_local: bool = False) -> str:
    """Return how to share a secret with a protected node; empty if the program has chosen its secret itself.

    Args:
        is_local: whether that node runs on this machine.
    """
    if secret.source is SecretSource.GIVEN:
        return ""
    others = memberships().keys() - {mesh, DEFAULT_MESH} if secret.source.is_private else ()
    if others and mesh == DEFAULT_MESH:
        return membership_advice(mesh)  # --mesh was probably forgotten.
    invite = invite_command(mesh)
    if is_local:
        remedy = (
            f"pair them: run `{invite}`, and the command that it prints in the other account; "
            "for services and all accounts, run `sudo covey join --system CODE` instead"
        )
    elif secret.source.is_private:
        remedy = f"pair them: run `{invite}` there, and the command that it prints here"
    else:
        remedy = (
            f"add them: run `{invite}` here, and the command that it prints there, "
            "with --replace if they are to leave a mesh of their own"
        )
    return f"{membership_advice(mesh)}; otherwise, {remedy}" if others else remedy


def seed_remedy(secret: Secret, mesh: str, seed: str) -> str:
    """Return how a seed's machine gets this mesh's secret. A seed relays no invitation into another mesh."""
    if secret.source.is_private:
        invite = invite_command(mesh, "--seed", seed.removeprefix("tcp://"))
        return f"run `{invite}` on the seed's machine, and the command that it prints here"
    host = parse_tcp(seed_endpoint(seed), for_bind=False).host
    folder = f".config/covey/{mesh}"
    store = f"umask 077 && mkdir -p {quote(folder)} && cat > {quote(f'{folder}/{SECRET_FILE}')}"
    copy = f"{shell_command('ssh', host, store)} < {shell_command(secret.path or 'FILE')}"
    return f"copy the secret to the account that runs the seed, and restart the seed: {copy}"


def invite_command(mesh: str, *options: str) -> str:
    """Return the command that invites a machine into a mesh."""
    selection = () if mesh == DEFAULT_MESH else ("--mesh", mesh)
    return shell_command("covey", "invite", *selection, *options)
