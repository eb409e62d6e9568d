"""The rows of `covey members`, and the texts with which `covey remove` names members in either security mode."""

from collections.abc import Sequence
from typing import Any

from covey.mesh.roster.host import short
from covey.security.roster.core import Entry
from covey.tools.certificates import date

from .survey import HERE, Survey, host_of

NAMES_ARE_OLD = "names date from the pairing, so a renamed machine is listed under its old one"


def fields_of(survey: Survey, entry: Entry) -> dict[str, Any]:
    """Describe a member for JSON."""
    roster = survey.listing.roster
    inviter = roster.by_id.get(entry.inviter)
    return {
        "name": entry.machine.name,
        "account": entry.machine.account,
        "id": short(entry.id),
        "paired": date(entry.paired),
        "invited_by": "" if inviter is None else inviter.machine.name,
        "is_self": entry.id == survey.listing.id,
        "addresses": sorted({host_of(peer) for peer in survey.programs[entry.id]}),
        "state": survey.activity(entry),
        "is_current": roster.has_stored(entry),
    }


def rows_of(survey: Survey, members: Sequence[Entry]) -> list[list[str]]:
    """Return a heading and a row for each member. IDs appear only if names repeat."""
    has_namesakes = len({entry.machine.name for entry in members}) < len(members)
    rows = [["NAME", "ACCOUNT", "ID", "PAIRED", "INVITED BY", "STATE"]]
    for entry in members:
        fields = fields_of(survey, entry)
        day = fields["paired"].partition("T")[0]
        inviter = fields["invited_by"] or "-"
        rows.append([fields["name"], fields["account"], fields["id"], day, inviter, _state(survey, entry)])
    return rows if has_namesakes else [[*row[:2], *row[3:]] for row in rows]


def _state(survey: Survey, entry: Entry) -> str:
    roster = survey.listing.roster
    hosts = survey.hosts(entry)
    elsewhere = ", ".join(host for host in hosts if host != HERE)
    if entry.id == survey.listing.id:
        state = f"this one, and running at {elsewhere}" if elsewhere else "this one"
    elif HERE in hosts:
        state = f"running here and at {elsewhere}" if elsewhere else "running here"
    else:
        state = f"running at {elsewhere}" if elsewhere else survey.activity(entry)
    if roster.has_stored(entry):
        return state
    if entry.id in roster.switched:
        return f"{state}; its files lack the last removal"
    return f"{state}; has not confirmed the last removal"


def removed_text(names: str, count: int) -> str:
    """Return the first words of the report of `covey remove`."""
    return f"{names} {'is' if count == 1 else 'are'} removed"
