"""`covey members` and `covey remove` in a mesh with an authority, on the machine that holds it."""

import os
import sys
import time
from collections.abc import Iterable, Sequence
from typing import Any, Final

import click

from covey.errors import CoveyError
from covey.mesh.environment import MeshOptions
from covey.security.member_files import member_folder
from covey.security.trust.authority import REVOCATIONS_FILE
from covey.security.trust.certificate import Certificate, RevocationList
from covey.security.trust.fingerprint import Fingerprint
from covey.security.trust.issuer import Issuer
from covey.system.shell import shell_command
from covey.tools.advice import printable
from covey.tools.certificates import date, save_revocation_list
from covey.tools.options import mesh_argument
from covey.tools.output import write_json, write_line, write_notice, write_table
from covey.util.values import Value

from .certified_survey import Survey, survey
from .held_authority import HeldAuthority
from .seeds import ONLY_SEED
from .table import NAMES_ARE_OLD, removed_text

_ID_DIGITS: Final = 8
_ROUNDS: Final = 4
"""Surveys after a revocation. A peer states its list's number when it is met, so only a later survey can confirm it."""
_SPREADING_TIME: Final = 1.0
"""Seconds after which a member passes a new list on."""


class _Membership(Value):
    """This machine as a member, and what its node has seen."""

    options: MeshOptions
    seen: Survey

    @property
    def folder(self) -> str:
        return self.options.trust.authority or member_folder(self.options.mesh)


class _Spread(Value):
    """How far a revocation list has come."""

    verdicts: dict[bytes, bool]
    """For the key of each machine that was seen running, whether all its programs that have answered use the list."""
    has_busy_programs: bool = False
    """Whether programs run that have not answered, and so still admit the revoked members."""


def list_certified(authority: HeldAuthority, wait: float, *, as_json: bool) -> int:
    """Print the members and guests that are not revoked."""
    with authority.open() as issuer:
        revocations = issuer.revocations()
        members = _unrevoked(issuer, issuer.members())
    membership = _own_membership(authority, issuer, wait)
    seen = None if membership is None else membership.seen
    if as_json:
        for member in members:
            write_json(_member_fields(issuer, revocations, member, seen))
    else:
        write_table(_rows(issuer, members, seen))
    if seen is None:
        write_notice(f"only a member of {authority.mesh!r} can see which machines are running")
    elif busy := seen.busy():
        write_notice(f"some nodes may be missing: {busy}")
    if membership is not None and _is_outdated(issuer, revocations, membership):
        write_notice(_merge_advice(authority, membership))
    return 0


def _unrevoked(issuer: Issuer, members: Iterable[Certificate]) -> list[Certificate]:
    revocations = issuer.revocations()
    return [member for member in members if not revocations.revokes_key(member.curve_key)]


def _member_fields(
    issuer: Issuer, revocations: RevocationList, member: Certificate, seen: Survey | None
) -> dict[str, Any]:
    key = member.curve_key
    addresses = [] if seen is None else seen.addresses(key)
    is_current = seen.has_list(key, revocations.number) if seen is not None and addresses else None
    is_self = seen is not None and key == seen.own_key
    return {
        "name": member.name,
        "id": _id_of(member),
        "valid_until": date(member.not_after),
        "certificate": issuer.state_of(member, revocations, time.time()),
        "is_guest": issuer.is_guest(member),
        "is_self": is_self,
        "addresses": addresses,
        "state": "unknown" if seen is None else seen.activity(key),
        "is_current": is_current,
    }


def _rows(issuer: Issuer, members: Iterable[Certificate], seen: Survey | None) -> list[Sequence[str]]:
    revocations = issuer.revocations()
    rows: list[Sequence[str]] = [("NAME", "ID", "VALID UNTIL", "STATE")]
    for member in members:
        fields = _member_fields(issuer, revocations, member, seen)
        rows.append((member.name, fields["id"], fields["valid_until"].partition("T")[0], _state(fields)))
    return rows


def _state(fields: dict[str, Any]) -> str:
    if fields["certificate"] != "valid":
        return str(fields["certificate"])
    if fields["is_guest"]:
        return "guest"
    if fields["is_self"]:
        return "this one"
    return f"running at {', '.join(fields['addresses'])}" if fields["addresses"] else str(fields["state"])


def remove_certified(
    authority: HeldAuthority, names: Sequence[str], wait: float, *, yes: bool, as_json: bool
) -> int:
    """Revoke members, and publish the list if this machine is a member. Return 1 unless the running members have it."""
    with authority.open() as issuer:
        before = issuer.revocations()
        members = issuer.members()
    membership = _own_membership(authority, issuer, wait)
    seen = None if membership is None else membership.seen
    leaving = list(
        {member.curve_key: member for member in (_find(issuer, name, seen) for name in names)}.values()
    )
    staying = [
        member
        for member in members
        if member not in leaving and issuer.state_of(member, before, time.time()) == "valid"
    ]
    if membership is not None:
        _refuse_if_unsafe(authority, issuer, before, membership, leaving, staying)
    gone = [member for member in leaving if before.revokes_key(member.curve_key)]
    if len(gone) < len(leaving):
        _confirm(authority, [member for member in leaving if member not in gone], staying, yes=yes)
    with authority.open() as issuer:
        revocations = issuer.revoke([member.curve_key for member in leaving], int(time.time()))
    for member in gone:
        write_notice(f"{member.name} was already removed")

    machines = [member for member in staying if not issuer.is_guest(member)]
    spread = _Spread({})
    if membership is not None:
        spread = _publish(authority, issuer, revocations, membership, machines, wait)
    verdicts = spread.verdicts
    refusing = [member for member in machines if verdicts.get(member.curve_key)]
    admitting = [member for member in machines if member not in refusing]
    if as_json:
        write_json(
            {
                "removed": _fields(member for member in leaving if member not in gone),
                "already_removed": _fields(gone),
                "refused_by": _fields(refusing),
                "still_admitted_by": _fields(admitting),
                "list": issuer.revocations_path,
            }
        )
    else:
        _report(leaving, refusing, admitting)
    if admitting:
        write_notice(
            "a member gets the revocation when it meets one that has it. To be sure, copy "
            f"{issuer.revocations_path} there, and run (with sudo for a machine's membership): "
            f"{_publish_command(authority)}"
        )
    if any(issuer.is_guest(member) for member in staying):
        write_notice("also remove each guest whose password or key was on a removed machine")
    own_key = None if membership is None else membership.seen.own_key
    has_reached_another = any(member.curve_key != own_key for member in refusing)
    is_in_effect = all(verdicts.values()) and (has_reached_another or not admitting)
    return 0 if is_in_effect and not spread.has_busy_programs else 1


def _own_membership(authority: HeldAuthority, issuer: Issuer, wait: float) -> _Membership | None:
    """Survey the mesh; return None if this account is no member. A broken membership must not prevent a revocation."""
    try:
        options = authority.member_options()
        if options is None:
            return None
        membership = _Membership(options, survey(options, wait))
    except CoveyError as error:
        write_notice(f"this machine cannot enter the mesh: {error}")
        return None
    if all(member.curve_key != membership.seen.own_key for member in issuer.members()):
        raise click.UsageError(
            f"{authority.folder} has not certified this machine, so it is another authority or an old copy; "
            "nothing was changed. Give the mesh's own with --authority DIR. "
            f"If it is a copy, run: {_merge_command(authority, membership)}"
        )
    return membership


def _find(issuer: Issuer, name: str, seen: Survey | None) -> Certificate:
    """Return the one member with a name or ID. A revoked one counts only if no other has that name."""
    found = issuer.find(name)
    if not found:
        write_table(_rows(issuer, _unrevoked(issuer, issuer.members()), seen), err=True)
        raise click.UsageError(f"no member has the name or ID {name!r}; {NAMES_ARE_OLD}")
    remaining = _unrevoked(issuer, found)
    if len(remaining) > 1:
        write_table(_rows(issuer, remaining, seen), err=True)
        choices = "; ".join(
            f"{_id_of(member)}, certified from {date(member.not_before)}" for member in remaining
        )
        raise click.UsageError(
            f"{name!r} matches {len(remaining)} members; {NAMES_ARE_OLD}. Choose by ID, and name all those of a lost "
            f"machine: {choices}"
        )
    return (remaining or found)[0]


def _refuse_if_unsafe(
    authority: HeldAuthority,
    issuer: Issuer,
    revocations: RevocationList,
    membership: _Membership,
    leaving: Sequence[Certificate],
    staying: Sequence[Certificate],
) -> None:
    seen = membership.seen
    for member in leaving:
        if member.curve_key == seen.own_key:
            revoke = _revoke_command(authority, member)
            raise click.UsageError(
                f"{printable(member.name)} is this machine, which could not publish its own removal; use: {revoke}"
            )
    if _is_outdated(issuer, revocations, membership):
        raise click.UsageError(f"nobody was removed, because {_merge_advice(authority, membership)}")
    valid = [member for member in leaving if not revocations.revokes_key(member.curve_key)]
    names = (member.name for member in valid)
    if seen.seeds.are_all_removed(names, seen.programs(valid), seen.programs(staying)):
        revoke = " && ".join(_revoke_command(authority, member) for member in valid)
        raise click.UsageError(
            f"nobody was removed, because {ONLY_SEED}. Or run `{revoke}`, copy {issuer.revocations_path} to a member "
            f"on each network, and run there (with sudo for a machine's membership): {_publish_command(authority)}"
        )


def _revoke_command(authority: HeldAuthority, member: Certificate) -> str:
    return shell_command("covey", "authority", "revoke", _id_of(member), "--authority", authority.folder)


def _publish_command(authority: HeldAuthority) -> str:
    return f"covey authority publish {REVOCATIONS_FILE}{mesh_argument(authority.mesh)}"


def _is_outdated(issuer: Issuer, revocations: RevocationList, membership: _Membership) -> bool:
    """Whether members would ignore the authority's next list, or it would undo one of their revocations."""
    theirs = membership.seen.revocations
    if not theirs.is_issued_by(issuer.public_key):
        return False
    return theirs.number > revocations.number or not theirs.revoked <= revocations.revoked


def _merge_advice(authority: HeldAuthority, membership: _Membership) -> str:
    return (
        f"{authority.folder} is an old copy, and members have revocations that it lacks; "
        f"first run: {_merge_command(authority, membership)}"
    )


def _merge_command(authority: HeldAuthority, membership: _Membership) -> str:
    return shell_command("covey", "authority", "merge", membership.folder, "--authority", authority.folder)


def _confirm(
    authority: HeldAuthority, leaving: Sequence[Certificate], staying: Sequence[Certificate], *, yes: bool
) -> None:
    write_notice(f"revoking in the mesh {authority.mesh!r}, permanently: {_names(leaving)}")
    write_notice(f"staying, with their keys and passwords: {_names(staying) or 'nobody'}")
    if not yes and sys.stdin.isatty():
        click.confirm(f"Remove {_names(leaving)}?", abort=True, err=True)


def _publish(
    authority: HeldAuthority,
    issuer: Issuer,
    revocations: RevocationList,
    membership: _Membership,
    machines: Sequence[Certificate],
    wait: float,
) -> _Spread:
    """Give a list to the running members, and find out which of them use it."""
    folder = membership.folder
    own_key = membership.seen.own_key
    keys = {member.curve_key for member in machines}
    verdicts = dict.fromkeys(keys & {own_key, *membership.seen.peers}, False)
    write_notice("telling the running members; if this is interrupted, repeat the command")
    try:
        path = save_revocation_list(revocations.encode(), folder, issuer.rotation_data, may_use_state=True)
        for _ in range(_ROUNDS):
            seen = survey(membership.options, wait, stay=_SPREADING_TIME)
            # A peer's higher number confirms nothing if it belongs to a list from another copy of the authority.
            is_ours = revocations.revoked <= seen.revocations.revoked
            for key in keys & {own_key, *seen.peers}:
                verdicts[key] = is_ours and seen.has_list(key, revocations.number)
            if all(verdicts.values()):
                break
    except (CoveyError, click.UsageError) as error:
        write_notice(f"the revocation could not be published: {error}")
        return _Spread(verdicts)
    if busy := seen.busy(
        [member for member in issuer.members() if revocations.revokes_key(member.curve_key)]
    ):
        write_notice(f"programs that have not answered lack the revocation: {busy}")
    if os.path.dirname(path) != folder:
        write_notice(
            f"{folder} is read-only; to store the revocation for programs of other accounts that start later, "
            f"run: sudo covey peers{mesh_argument(authority.mesh)}"
        )
    return _Spread(verdicts, has_busy_programs=bool(busy))


def _report(
    leaving: Sequence[Certificate], refusing: Sequence[Certificate], admitting: Sequence[Certificate]
) -> None:
    if refusing:
        removed = removed_text(_names(leaving), len(leaving))
        write_line(f"{removed}: revoked, and now refused by the running programs of {_names(refusing)}")
    else:
        write_line(f"{_names(leaving)}: revoked, but no member is known to have the revocation yet")
    if admitting:
        write_line(f"possibly still admitted by {_names(admitting)}")


def _fields(members: Iterable[Certificate]) -> list[dict[str, str]]:
    return [{"name": member.name, "id": _id_of(member)} for member in members]


def _names(members: Iterable[Certificate]) -> str:
    return ", ".join(printable(member.name) for member in members)


def _id_of(member: Certificate) -> str:
    """Return the start of a member's fingerprint, which selects it."""
    return Fingerprint.of(member.curve_key, member.signing_key).digest.hex()[:_ID_DIGITS]
