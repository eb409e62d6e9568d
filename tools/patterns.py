"""What commands with topic patterns share: options, help, and a task for each pattern."""

import asyncio
from collections.abc import AsyncIterator, Coroutine, Iterable
from contextlib import asynccontextmanager
from typing import Any

import click

from .durations import Seconds
from .options import Command

PATTERN_HELP = (
    "A pattern matches whole levels: motor/1 matches motor/1 and motor/1/speed, but not motor/10. * matches one level"
    " or a part of one ('robot/*/pose', 'cam*'), and ** any number of levels ('robot/**')."
)


def pattern_options(command: Command) -> Command:
    """Add --exact, and replace `{patterns}` in the command's help with the rules for patterns."""
    command.__doc__ = (command.__doc__ or "").replace("{patterns}", PATTERN_HELP)
    text = "A pattern without * selects only that topic, and none below it."
    return click.option("--exact", is_flag=True, help=text)(command)


def max_age_option(command: Command) -> Command:
    """Add --max-age."""
    text = "Leave out messages that were published longer ago than this, such as 0.5 or 10m."
    return click.option("--max-age", type=Seconds(), help=text)(command)


def timestamps_option(command: Command) -> Command:
    """Add --timestamps."""
    text = "Begin each line with the time of publication, in ISO 8601. JSON always has it, as `sent`."
    return click.option("--timestamps", is_flag=True, help=text)(command)


@asynccontextmanager
async def in_tasks[T](coroutines: Iterable[Coroutine[Any, Any, T]]) -> AsyncIterator[list[asyncio.Task[T]]]:
    """Run coroutines until the block ends. Unlike a TaskGroup, this does not wrap the errors that commands explain."""
    tasks = [asyncio.create_task(coroutine, name="pattern") for coroutine in coroutines]
    try:
        yield tasks
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
