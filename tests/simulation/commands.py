"""Runs the command line's commands on simulated hosts."""

from types import SimpleNamespace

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
        if hasattr(module, "listed_node"):
            patch.setattr(module, "listed_node", lambda *_, **__: node)
            for name in ("refuse_pinned_keys", "held_authority", "replacement_steps"):
                patch.setattr(module, name, lambda *_: None, raising=False)
        else:
            patch.setattr(module, "open_node", lambda *_, **__: node)
        patch.setattr(module, "run_interruptible", programs.append)
        with module.command.make_context("command", list(arguments)) as context:
            module.command.invoke(context)
    return await process.run(programs[0]())
