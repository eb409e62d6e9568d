"""`covey remove`: exclude paired machines, by giving all the others a new secret."""

import sys
from collections.abc import Iterable
from functools import partial

import click

from covey.mesh.roster.host import short
from covey.security.roster.core import Entry
from covey.system.terminal import restored_terminal
from covey.system.threads import in_thread
from covey.tools.options import (
    MeshCommand,
    MeshOptions,
    json_option,
    mesh_argument,
    mesh_options,
    wait_option,
)
from covey.tools.output import write_json, write_line, write_notice, write_progress
from covey.tools.roster import removal
from covey.tools.roster.authority import remove_certified
from covey.tools.roster.held_authority import held_authority
from covey.tools.roster.pinned import refuse_pinned_keys
from covey.tools.roster.plan import Plan, unlisted_folders
from covey.tools.roster.survey import (
    Survey,
    describe_programs,
    is_writable,
    listed_node,
    replacement_steps,
    take_survey,
)
from covey.tools.roster.table import removed_text
from covey.tools.signals import run_interruptible


@click.command(cls=MeshCommand, short_help="Remove a paired machine from its mesh.")
@click.argument("names", metavar="MACHINE...", nargs=-1, required=True)
@click.option(
    "--unlisted", is_flag=True, help="Go ahead although programs run that are not listed, and cut them off."
)
@click.option("--yes", is_flag=True, help="Do not ask for confirmation on a terminal.")
@mesh_options
@wait_option("How long to look for running programs.")
@json_option
def command(
    names: tuple[str, ...], options: MeshOptions, wait: float, *, unlisted: bool, yes: bool, as_json: bool
) -> int:
    """Remove each MACHINE, which is a name or an ID from `covey members`.

    All other listed machines get a new secret: running ones at once, and the rest when they return. Calls that are
    running fail, and MQTT passwords change. The exit status is 1 if a running program has not switched, if no other
    machine has heard of the removal yet, or if MACHINE was already removed, but a member that is not running may have
    paired it again.

    In a mesh with an authority, run this on the machine that holds it; --authority DIR may name its folder. The command
    revokes each MACHINE, and publishes the revocation if this machine is a member. Nobody else's keys change.
    """
    refuse_pinned_keys(options, names)
    if (authority := held_authority(options)) is not None:
        return remove_certified(authority, names, wait, yes=yes, as_json=as_json)
    node = listed_node(options, advice=replacement_steps(options))
    if not is_writable(node):
        raise click.UsageError(
            "nothing was changed, because this membership is read-only; run this with sudo"
        )
    folders = list(unlisted_folders(options.mesh))

    async def remove() -> int:
        async with node:
            write_progress("looking for members")
            survey = await take_survey(node, wait, awaits_silent=True)
            plan = Plan(survey, names, options)
            if plan.former:
                write_notice(f"already removed: {plan.names(plan.former)}")
            # A new removal excludes every entry that this machine does not know.
            unasked = [] if plan.removed else plan.unasked()
            if plan.removed:
                plan.check(cuts_off_unlisted=unlisted)
                for line in plan.preview(folders):
                    write_notice(line)
                if not yes and sys.stdin.isatty():
                    await _confirm(f"Remove {plan.names(plan.removed)}?")
                    # Programs may have started while the user was reading.
                    survey = Survey(node, survey.listing)
            elif unasked:
                write_notice(
                    f"absent, and so not asked whether it was paired again since: {plan.names(unasked)}; "
                    "if it was, it is still a member, so repeat this command while they run"
                )
            busy = plan.busy(survey)
            write_progress("telling the members")
            if plan.removed:
                spread = await removal.remove(survey, plan.removed)
            else:
                spread = await removal.spread(survey, survey.programs)
        _report(survey, plan, spread, options, as_json=as_json)
        if busy:
            write_notice(f"too busy to answer, and so still admitting it until they do: {', '.join(busy)}")
        is_only_one = bool(spread.unaware) and len(spread.stored) + len(spread.unstored) == 1
        if is_only_one:
            agent = f"covey agent{mesh_argument(options.mesh)}"
            write_notice(
                f"no other machine knows yet; to tell them when they return, leave a program running: {agent}"
            )
        may_still_be_admitted = spread.lagging or busy or unasked
        return 1 if is_only_one or may_still_be_admitted else 0

    return run_interruptible(remove)


async def _confirm(question: str) -> None:
    """Raise Abort unless the user agrees. The node keeps running meanwhile."""
    # A prompt cannot be cancelled, so it needs a thread that does not delay the program's exit.
    with restored_terminal():
        await in_thread(partial(click.confirm, question, abort=True, err=True))


def _report(
    survey: Survey, plan: Plan, spread: removal.Spread, options: MeshOptions, *, as_json: bool
) -> None:
    if as_json:
        write_json(
            {
                "removed": _fields(plan.removed),
                "already_removed": _fields(plan.former),
                "stored_by": _fields(spread.stored),
                "not_stored_by": _fields(spread.unstored),
                "still_admitted_by": _fields(spread.unaware),
                "lagging_programs": sorted(peer.name for peer in spread.lagging),
                "unlisted_programs": sorted(peer.name for peer in survey.unlisted),
            }
        )
        return
    members = f"covey members{mesh_argument(options.mesh)}"
    named = plan.removed or plan.former
    stored = f"; the removal is stored by {plan.names(spread.stored)}" if spread.stored else ""
    write_line(removed_text(plan.names(named), len(named)) + stored)
    if spread.unstored:
        write_line(
            f"applied by running programs of {plan.names(spread.unstored)}, which could not write the membership; "
            f"other programs there still admit it, until this is run there: sudo {members}"
        )
    if spread.unaware:
        write_line(
            f"still admitted by {plan.names(spread.unaware)}, until a program there meets a member that knows; "
            f"`{members}` shows when"
        )
    if spread.lagging:
        write_line(
            f"still admitted by running programs that have not answered: {describe_programs(spread.lagging)}"
        )
    if survey.unlisted and plan.removed:
        write_line(
            "still admitted by programs that are not listed, unless they follow a member's file: "
            f"{describe_programs(survey.unlisted)}"
        )


def _fields(entries: Iterable[Entry]) -> list[dict[str, str]]:
    return [
        {"name": one.machine.name, "account": one.machine.account, "id": short(one.id)} for one in entries
    ]
