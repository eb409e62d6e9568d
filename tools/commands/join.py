"""`covey join`: make this account or machine a member of a mesh."""

import os
import socket
import sys
import time
from contextlib import suppress
from typing import TYPE_CHECKING, Any

import click
from msgspec.structs import asdict

from covey.errors import KeyFileError, ProtocolError
from covey.mesh.environment import TEST_INTERFACES, in_test_network
from covey.security.member_files import SECRET_FILE, Store, make_folder
from covey.security.secret import Secret
from covey.security.trust.authority import (
    MEMBERSHIP_FILE,
    REQUEST_FILE,
)
from covey.security.trust.fingerprint import Fingerprint
from covey.security.trust.membership import MEMBERSHIP_TITLE, REQUEST_TITLE, JoinRequest
from covey.system.shell import shell_command
from covey.tools.advice import printable
from covey.tools.certificates import (
    STANDARD_INPUT,
    authority_folder,
    authority_option,
    certificate_fields,
    fingerprint_fields,
    opened_authority,
    permission_options,
    read_document,
    read_text,
    report_namesakes,
    report_unlimited,
    report_withdrawn,
    write_document,
)
from covey.tools.durations import valid_option
from covey.tools.membership import certificate_for, member_keys, report_restart, save_membership
from covey.tools.options import DEFAULT_MESH, interface_option, json_option, mesh_argument
from covey.tools.output import show_fields, write_json, write_line, write_notice
from covey.tools.pairing.code import Code, normalized
from covey.tools.passphrases import Passphrases, passphrase_options
from covey.tools.stores import report_access, store_options

if TYPE_CHECKING:
    from covey.tools.pairing.exchange import NewMember


class _JoinGroup(click.Group):
    """`covey join` takes a code in place of a command."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Select the CODE subcommand if no other is named and a word begins with a digit."""
        has_code = any(normalized(word)[:1].isdecimal() for word in args)
        if has_code and args[0] not in self.commands:
            args = ["CODE", *args]
        return super().parse_args(ctx, args)


@click.group(cls=_JoinGroup, short_help="Make this account or machine a member of a mesh.")
def command() -> None:
    """Make this account or machine a member of a mesh.

    `covey invite` on a member prints a code; type it here: covey join 69-bacon-zenith

    The membership belongs to this account, also under sudo. For services and other accounts, store it for the whole
    machine: sudo covey join --system CODE

    If the secret was replaced to remove a machine, replace it here too: covey join CODE --replace

    Without a code, a mesh with an authority takes three steps: run `covey join request` on the new machine. The
    authority's owner approves it with `covey join approve`. Then run `covey join accept` on the machine with the
    returned membership.
    """


@command.command("CODE")
@click.argument("words", metavar="CODE[@SEED]", nargs=-1, required=True)
@click.option("--name", help="Name of this machine, shown to the inviting one. Default: its host name.")
@click.option(
    "--replace",
    is_flag=True,
    help="Replace the stored membership, such as the old secret after removing a machine; a backup is kept.",
)
@store_options
@interface_option
@passphrase_options
@json_option
def by_code(
    words: tuple[str, ...],
    name: str | None,
    interfaces: tuple[str, ...],
    store: Store,
    passphrases: Passphrases,
    *,
    replace: bool,
    as_json: bool,
) -> int:
    """Join with the code that `covey invite` printed.

    A passphrase applies to this machine's keys in a mesh with an authority. A mesh's secret cannot be locked.
    """
    from covey.tools.pairing.exchange import receive_membership
    from covey.tools.pairing.joining import connected
    from covey.tools.signals import run_interruptible

    text, _, seed = normalized(" ".join(words)).partition("@")
    code = Code.read(text)
    seed = seed.strip()
    if in_test_network():
        interfaces = TEST_INTERFACES
        seed = ""

    joined: list[NewMember] = []

    async def join() -> int:
        async with connected(code, interfaces, seed) as channel:
            own_name = name or socket.gethostname()
            member = await receive_membership(
                channel, own_name, seed=seed, replace=replace, store=store, passphrases=passphrases
            )
            joined.append(member)
        return 0

    status = run_interruptible(join)
    if joined:
        _update_other_memberships(joined[0])
        _report_joined(joined[0], store, as_json=as_json)
    return status


def _update_other_memberships(joined: NewMember) -> None:
    """Replace this machine's other copies of a replaced secret, and name the memberships that still differ."""
    from covey.tools.secret_copies import replace_copies, report_other_secrets

    if joined.trust != "secret":
        return
    secret = Secret.load(joined.path)
    if joined.former:
        with suppress(KeyFileError):  # The backup may be damaged, or hold a certificate.
            replace_copies(joined.mesh, Secret.load(joined.former), secret, joined.seeds)
    report_other_secrets(joined.mesh, secret)


def _report_joined(joined: NewMember, store: Store, *, as_json: bool) -> None:
    if as_json:
        write_json(asdict(joined))
    else:
        if joined.former:
            write_notice(f"the previous membership was moved to {printable(joined.former)}")
        write_line(printable(f"{store.holder} is a member of the mesh {joined.mesh!r}"))
    had_authority = joined.former and not os.path.basename(joined.former).startswith(SECRET_FILE)
    # Running nodes follow only from one secret to another.
    if joined.trust != "secret" or had_authority:
        report_restart(joined.mesh, has_replaced=bool(joined.former))
    report_access(store, joined.mesh)
    if not as_json:
        write_notice(printable(f"try: covey peers{mesh_argument(joined.mesh)}"))


def _folder_options(command: Any) -> Any:
    command = click.option("--dir", "folder", metavar="DIR", help="Default: ~/.config/covey/MESH.")(command)
    return click.option(
        "--mesh", default=DEFAULT_MESH, show_default=True, envvar="COVEY_MESH", show_envvar=True
    )(command)


@command.command()
@_folder_options
@store_options
@click.option("--name", help="Name of this machine in the request. Default: its host name.")
@click.option(
    "--new-keys", is_flag=True, help="Delete the existing keys, and create new ones with the same protection."
)
@click.option("--passphrase", "locked", is_flag=True, help="Lock the new keys with a passphrase.")
@click.option("--keyring", is_flag=True, help="Keep the secret of the new keys in the system's key store.")
@passphrase_options
@json_option
def request(
    folder: str | None,
    mesh: str,
    store: Store,
    name: str | None,
    passphrases: Passphrases,
    *,
    new_keys: bool,
    locked: bool,
    keyring: bool,
    as_json: bool,
) -> None:
    """Create this machine's keys, and a request for the authority's owner.

    The request contains no secrets: send it by any channel, and compare the words with those of `covey join approve`.
    Existing keys are reused.
    """
    if store.scope == "machine" and (folder or keyring):
        raise click.UsageError(f"give either --system or {'--dir' if folder else '--keyring'}")
    machine_name = name or socket.gethostname()
    if keyring and (locked or passphrases.is_typed):
        raise click.UsageError("give either --keyring or --passphrase")
    locked = locked or passphrases.is_typed
    directory = folder or make_folder(mesh, store)
    keys = member_keys(directory, machine_name, passphrases, new=new_keys, locked=locked, keyring=keyring)
    join_request = JoinRequest.make(machine_name, keys)
    path = os.path.join(directory, REQUEST_FILE)
    write_document(REQUEST_TITLE, join_request.encode(), path)
    fields = {"request": path, "name": join_request.name, **fingerprint_fields(join_request.fingerprint)}
    if as_json:
        write_json(fields)
        return
    # The key's fingerprint goes to standard error, so that `> request` does not capture it. The owner compares it to
    # detect a replaced request, which works only if the fingerprint reaches the owner by another way.
    show_fields(fields, err=True)
    write_document(REQUEST_TITLE, join_request.encode(), STANDARD_INPUT)


@command.command()
@click.argument("file", metavar="REQUEST", type=click.Path())
@authority_option
@click.option("--name", help="Name of the member. Default: as in the request.")
@click.option("--role", "roles", multiple=True, help="A role, for applications; repeatable.")
@valid_option("Validity period: 90d, 12h, 30m.")
@permission_options
@click.option(
    "-o",
    "--output",
    metavar="FILE",
    help="File to write. Default: REQUEST.membership, or `membership` if REQUEST is named `request`.",
)
@click.option("--yes", is_flag=True, help="Do not prompt; you have already compared the fingerprint.")
@passphrase_options
@json_option
def approve(
    file: str,
    authority: str | None,
    output: str | None,
    passphrases: Passphrases,
    *,
    yes: bool,
    as_json: bool,
    **given: Any,
) -> None:
    """Approve the machine that made REQUEST (a file, or `-`).

    Compare the words with those that `covey join request` showed: they differ if someone changed the request. In a
    pattern, * matches anything except /, and ** matches anything.
    """
    folder = authority_folder(authority)
    try:
        join_request = JoinRequest.decode(read_document(REQUEST_TITLE, file))
    except ProtocolError as error:
        raise KeyFileError(file, str(error)) from error
    show_fields({"request from": join_request.name, **fingerprint_fields(join_request.fingerprint)}, err=True)
    _confirm(file, yes=yes)
    target = output or _default_output(file)
    with opened_authority(folder, passphrases) as issuer:
        now = int(time.time())
        certificate = certificate_for(issuer.mesh, join_request, given, now)
        write_document(MEMBERSHIP_TITLE, issuer.issue(certificate, now), target, issuer.rotation_data)
    if as_json:
        write_json({**certificate_fields(certificate), "membership": target})
        return
    if target != STANDARD_INPUT:
        show_fields({**certificate_fields(certificate), "membership": target})
        hint = f"covey join accept {shell_command(target)}"
        write_notice(f"on that machine: {hint} (the file contains no secrets)")
    report_unlimited(certificate)
    report_withdrawn(issuer)
    report_namesakes(issuer, certificate)


@command.command()
@click.argument("file", metavar="MEMBERSHIP", type=click.Path())
@click.option(
    "--dir",
    "folder",
    metavar="DIR",
    help="Where the request was made. Default: the mesh's folder with its keys.",
)
@click.option("--system", is_flag=True, help="Look for the request only in the machine's folder.")
@json_option
def accept(file: str, folder: str | None, *, system: bool, as_json: bool) -> None:
    """Save MEMBERSHIP (a file, or `-`), which the authority's owner returned, beside the request."""
    if system and folder:
        raise click.UsageError("give either --system or --dir")
    membership, directory, is_first = save_membership(read_text(file), file, folder, system=system)
    certificate = membership.certificate
    target = os.path.join(directory, MEMBERSHIP_FILE)
    authority_fingerprint = Fingerprint.of(membership.authority)
    fields = {
        **certificate_fields(certificate),
        "membership": target,
        "authority": authority_fingerprint.words,
    }
    show_fields(fields, as_json=as_json)
    if not as_json:
        write_line(f"{'enter with':12} covey agent --authority {shell_command(directory)}")
    if is_first:
        report_restart(certificate.mesh, has_replaced=False)


def _confirm(file: str, *, yes: bool) -> None:
    if yes:
        return
    if file == STANDARD_INPUT or not sys.stdin.isatty():
        raise click.UsageError(
            "there is no terminal to confirm that the machine shows the same words; compare them, then use --yes"
        )
    if not click.confirm("Does the machine show the same words?", err=True):
        raise click.UsageError("not approved: the words differ, so the request was changed")


def _default_output(file: str) -> str:
    if file == STANDARD_INPUT:
        return STANDARD_INPUT
    folder, name = os.path.split(file)
    return os.path.join(folder, MEMBERSHIP_FILE if name == REQUEST_FILE else f"{name}.{MEMBERSHIP_FILE}")
