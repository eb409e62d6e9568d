"""`covey interfaces`: list network interfaces, and whether covey uses them."""

import click

from covey.discovery.interfaces import check_pins, current_candidates
from covey.tools.options import json_option
from covey.tools.output import write_json, write_line, write_notice
from covey.tools.reports import candidate_fields, candidate_line


@click.command(short_help="List network interfaces and whether covey uses them.")
@click.option(
    "--interface", "pins", metavar="NAME", multiple=True, help="Show the effect of this option; repeatable."
)
@json_option
def command(pins: tuple[str, ...], *, as_json: bool) -> None:
    """List the network interfaces of this host, whether covey uses them to find other nodes, and why."""
    for problem in check_pins(pins):
        write_notice(str(problem))
    for candidate in current_candidates(pins):
        if as_json:
            write_json(candidate_fields(candidate))
        else:
            write_line(candidate_line(candidate))
