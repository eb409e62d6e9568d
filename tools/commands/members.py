"""`covey members`: list the machines that are paired with a mesh."""

import click

from covey.tools.nodes import incomplete_text
from covey.tools.options import MeshCommand, MeshOptions, json_option, mesh_options, wait_option
from covey.tools.output import write_json, write_notice, write_table
from covey.tools.roster.authority import list_certified
from covey.tools.roster.held_authority import held_authority
from covey.tools.roster.pinned import refuse_pinned_keys
from covey.tools.roster.survey import describe_programs, listed_node, take_survey
from covey.tools.roster.table import fields_of, rows_of
from covey.tools.signals import run_interruptible


@click.command(cls=MeshCommand, short_help="List the paired machines, including those that are off.")
@mesh_options
@wait_option("How long to look for running programs.")
@json_option
def command(options: MeshOptions, wait: float, *, as_json: bool) -> int:
    """List the machines that were paired with `covey invite`, including those that are off.

    Each account is one entry, under the name that it had at its pairing. If several have the same name, the table also
    shows their IDs. After a removal, it marks the machines that have not confirmed it.

    A machine whose programs compute or are suspended is `busy` or `not answering`. A silent machine is `unknown`,
    instead of `not running`, while a seed or an unidentified member has not answered.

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
                write_json(fields_of(survey, entry))
        else:
            write_table(rows_of(survey, survey.members))
        if survey.unlisted:
            write_notice(f"running with the secret, but not listed: {describe_programs(survey.unlisted)}")
        if incomplete:
            write_notice(incomplete)
        return 0

    return run_interruptible(show)
