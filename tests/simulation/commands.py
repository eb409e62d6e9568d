"""Runs the command line's commands on simulated hosts."""

from types import SimpleNamespace
from unittest.mock import Mock

import click
import pytest

import covey


async def run_command(host, module, *arguments, **options):
    """Run the command of a module with a node that has these options, and return its exit status."""
    process = host.process()
    node = process.call(covey.Node, "command", **options)
    programs = []
    # On first use, click looks for translations, which would count as a blocking call of covey.
    module.command.get_params(click.Context(module.command))
    with pytest.MonkeyPatch.context() as patch:
        settings = SimpleNamespace(name_is_given=True, mesh="covey")
        patch.setattr("covey.tools.options.read_options", lambda *_: settings)
        # These functions read the settings and the files of a real account. No command uses all of them.
        results = {
            "open_node": node,
            "listed_node": node,
            "held_authority": None,
            "refuse_pinned_keys": None,
            "replacement_steps": "",
            "is_writable": True,
            "unlisted_folders": (),
        }
        for name in results.keys() & vars(module).keys():
            patch.setattr(module, name, Mock(return_value=results[name]))
        patch.setattr(module, "run_interruptible", programs.append)
        with module.command.make_context("command", list(arguments)) as context:
            module.command.invoke(context)
    return await process.run(programs[0]())
