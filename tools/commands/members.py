"""`covey members`: list the machines that are paired with a mesh."""

from typing import Any

import click

from covey.mesh.roster.host import short
from covey.security.roster.core import Entry
from covey.tools.certificates import date
from covey.tools.nodes import incomplete_text
from covey.tools.options import MeshCommand, MeshOptions, json_option, mesh_options, wait_option
from covey.tools.output import write_json, write_notice, write_table
from covey.tools.roster.authority import list_certified
from covey.tools.roster.held_authority import held_authority
from covey.tools.roster.pinned import refuse_pinned_keys
from covey.tools.roster.survey import HERE, Survey, describe_programs, host_of, listed_node, take_survey
from covey.tools.signals import run_interruptible


@click.command(cls=MeshCommand, short_help="List the paired machines, including those that are off.")
@mesh_options
@wait_option("How long to look for running programs.")
@json_option
def command(options: MeshOptions, wait: float, *, as_json: bool) -> int:
    """List the machines that were paired with `covey invite`, including those that are off.

    Each account is one entry. If several have the same name, the table also shows their IDs. After a removal, it marks
    the machines that have not confirmed it.

    In a mesh with an authority, run this on the machine that holds it; --authority DIR may name its folder.
    """
    refuse_pinned_keys(options)
    if (authority := held_authority(options)) is not None:
        return list_certified(authority, wait, as_json=as_json)
    node = listed_node(options)

    async def show() -> int:
        async with node:
            survey = await take_survey(node, wait)
            incomplete = incomplete_text(node)
        if as_json:
            for entry in survey.members:
                write_json(_fields(survey, entry))
        else:
            write_table(_rows(survey))
        if survey.unlisted:
            write_notice(f"running with the secret, but not listed: {describe_programs(survey.unlisted)}")
        if incomplete:
            write_notice(incomplete)
        return 0

    return run_interruptible(show)


def _fields(survey: Survey, entry: Entry) -> dict[str, Any]:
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
        "is_current": roster.has_stored(entry),
    }


def _rows(survey: Survey) -> list[list[str]]:
    members = survey.members
    has_namesakes = len({entry.machine.name for entry in members}) < len(members)
    rows = [["NAME", "ACCOUNT", "ID", "PAIRED", "INVITED BY", "STATE"]]
    for entry in members:
        fields = _fields(survey, entry)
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
        state = f"running at {elsewhere}" if elsewhere else "not running"
    if roster.has_stored(entry):
        return state
    if entry.id in roster.switched:
        return f"{state}; its files lack the last removal"
    return f"{state}; has not confirmed the last removal"
