"""`covey sub`: print published messages."""

import asyncio
from collections.abc import Sequence
from contextlib import AsyncExitStack
from typing import TYPE_CHECKING, Any

import click

from covey.tools.message_reports import message_fields, message_line
from covey.tools.nodes import open_node
from covey.tools.options import MeshCommand, MeshOptions, json_option, mesh_options
from covey.tools.output import LineWriter, json_line, write_notice
from covey.tools.patterns import in_tasks, max_age_option, pattern_options, timestamps_option
from covey.tools.signals import run_daemon, run_interruptible
from covey.tools.typed_text import typed_name

if TYPE_CHECKING:
    from covey.mesh.node import Node
    from covey.mesh.topics.subscription import Subscription

_NOTICE_SECONDS = 1.0
"""Seconds between checks for lost messages. A flood thus causes one notice a second, and not one for each loss."""
_LOSSES = {
    "missed": "because this node fell behind or was disconnected",
    "dropped": "because the output is read too slowly",
    "expired": "because they were older than --max-age, or than their MQTT expiry",
}
"""The counters of a subscription, and their explanations."""


@click.command(cls=MeshCommand, short_help="Print published messages.")
@click.argument("topic", nargs=-1, type=typed_name)
@pattern_options
@max_age_option
@timestamps_option
@mesh_options
@click.option("--count", type=click.IntRange(min=1), help="Exit after this many messages. Default: never.")
@click.option(
    "--eager", is_flag=True, help="Connect to every node in advance, so that a first message is not delayed."
)
@click.option(
    "--no-lookback",
    "skips_lookback",
    is_flag=True,
    help="Leave out the messages that were published while this command was starting.",
)
@json_option
def command(
    topic: tuple[str, ...], options: MeshOptions, count: int | None, max_age: float | None, **flags: bool
) -> int:
    r"""Print the messages of one or more topics: their current values first, then live ones. Default: all topics.

    {patterns} A message that matches several patterns is printed once. Messages of different patterns may be printed
    in another order than they were published.

    Each message is one line, `topic value`, with non-text bytes shown as \xNN. With --json, read numbers, text, lists
    and dicts from `value`; the encoded message is in `data` if it is text, or else in `data_base64`. Notices count the
    messages that were missed on the way or expired, and those that were dropped because the reader of the output
    stalled or the command was stopped.
    """
    node = open_node(options)

    async def listen() -> int:
        async with node:
            await print_messages(node, topic or ("",), count, max_age=max_age, **flags)
        return 0

    return run_interruptible(listen) if count else run_daemon(listen, prints_data=True)


async def print_messages(
    node: Node,
    patterns: Sequence[str],
    count: int | None,
    *,
    as_json: bool,
    eager: bool = False,
    exact: bool = False,
    max_age: float | None = None,
    skips_lookback: bool = False,
    timestamps: bool = False,
) -> None:
    """Print messages as they arrive, at most `count`."""
    from covey.mesh.topics.pattern import FirstMatch
    from covey.mesh.topics.subscription import inbox_of

    first_match = FirstMatch(patterns, exact=exact)
    may_overlap = len(patterns) > 1
    subscriptions = [
        node.subscribe(pattern, exact=exact, max_age=max_age, eager=eager, lookback=not skips_lookback)
        for pattern in patterns
    ]
    printed = 0

    async def print_from(place: int, output: LineWriter) -> None:
        nonlocal printed
        async for message in subscriptions[place]:
            if printed == count:  # Another subscription has brought the last message.
                return
            if may_overlap and first_match.place_of(message.topic) != place:
                continue
            printed += 1
            if as_json:
                line = json_line(message_fields(message))
            else:
                line = message_line(message, with_time=timestamps)
            await output.write(line)
            if printed == count:
                return

    def report_unprinted(kind: type[BaseException] | None, *_: object) -> None:
        if kind is not asyncio.CancelledError:
            return
        queued = sum(
            first_match.place_of(message.topic) == place
            for place, subscription in enumerate(subscriptions)
            for message in inbox_of(subscription).take_all()
        )
        wanted = queued if count is None else min(queued, count - printed)
        unprinted = output.count_unprinted()
        if dropped := wanted + unprinted:
            # A stalled write does not reveal how many of its lines the reader has taken.
            amount = f"up to {dropped}" if unprinted else dropped
            write_notice(
                f"{amount} messages dropped, because the command was stopped before it had printed them"
            )

    async with AsyncExitStack() as stack:
        for subscription in subscriptions:
            await stack.enter_async_context(subscription)
        output = LineWriter()
        stack.push(
            report_unprinted
        )  # This runs after the writer's last lines, and before the queues are closed.
        await stack.enter_async_context(output)
        stack.enter_context(_LossNotices(subscriptions))
        async with in_tasks(print_from(place, output) for place in range(len(patterns))) as printers:
            finished, _ = await asyncio.wait(printers, return_when=asyncio.FIRST_COMPLETED)
            await asyncio.gather(*finished)  # This raises their errors.


class _LossNotices:
    """Reports the losses of subscriptions periodically and at the end, because no message may follow them."""

    def __init__(self, subscriptions: Sequence[Subscription[Any]]) -> None:
        self._subscriptions = subscriptions
        self._reported = dict.fromkeys(_LOSSES, 0)

    def __enter__(self) -> None:
        self._report()
        self._timer = asyncio.get_running_loop().call_later(_NOTICE_SECONDS, self.__enter__)

    def __exit__(self, *_: object) -> None:
        self._timer.cancel()
        self._report()

    def _report(self) -> None:
        for counter, reason in _LOSSES.items():
            total = sum(getattr(subscription, counter) for subscription in self._subscriptions)
            if count := total - self._reported[counter]:
                write_notice(f"{count} messages {counter}, {reason}")
            self._reported[counter] = total
