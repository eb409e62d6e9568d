"""`covey call`: call a service."""

import sys
from collections.abc import AsyncIterator, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

import click
from click.core import ParameterSource

from covey.errors import CallFailed, CoveyError, InvalidValue, NoRoute, NoService, original_text
from covey.tools.advice import printable
from covey.tools.calls import answer_fields, answer_text, error_fields, property_option, value_option
from covey.tools.durations import TimeRange
from covey.tools.input import messages_from
from covey.tools.nodes import failure_text, find_peer, incomplete_text, no_peers_text, open_node
from covey.tools.options import MeshCommand, MeshOptions, json_option, mesh_options, tag_option, wait_option
from covey.tools.output import LineWriter, json_line, write_json, write_line, write_notice
from covey.tools.signals import run_interruptible
from covey.tools.typed_text import typed_name, typed_text
from covey.util import timeouts

if TYPE_CHECKING:
    from uuid import UUID

    from covey.mesh.node import Node
    from covey.mesh.values.codec import EncodingName


@click.command(cls=MeshCommand, short_help="Call a service.")
@click.argument("service", type=typed_name)
@click.argument("data", default="", type=typed_text)
@value_option
@property_option
@mesh_options
@click.option(
    "--peer",
    metavar="NAME",
    help="Call this node, by name or uuid; `cellar` finds `cellar-serve-1234`. Default: all providers in turn.",
)
@click.option(
    "--all",
    "calls_all",
    is_flag=True,
    help="Call every node that offers it, and print each name with its answer.",
)
@tag_option("Call only nodes with this tag; repeatable. With --all, one that lacks the service is a failure.")
@click.option(
    "--timeout",
    type=TimeRange(min=0, min_open=True),
    default=30.0,
    show_default=True,
    metavar="SECONDS",
    help="How long to wait for an answer, or for each item of a stream; `inf` for no limit.",
)
@wait_option("How long to wait for a node that offers the service.")
@json_option
def command(
    service: str,
    data: str,
    encoding: EncodingName | None,
    properties: dict[str, str],
    options: MeshOptions,
    peer: str | None,
    tags: tuple[str, ...],
    timeout: float,
    wait: float,
    *,
    calls_all: bool,
    as_json: bool,
) -> int:
    r"""Call SERVICE with DATA, and print the answer, or the items of a stream as they arrive.

    DATA is sent as bytes, unless --value is given; `-` makes one call for each line of standard input. Each answer is
    one line; bytes that are not text are shown as \xNN, and numbers, lists and dicts as JSON. With --json, the answer
    is in `data`, or in `data_base64` if it is not UTF-8; numbers, lists and dicts are also in `value`. The exit status
    is 1 if a call failed; standard error says why.
    """
    if calls_all and peer is not None:
        raise click.UsageError("use either --all or --peer")
    if click.get_current_context().get_parameter_source("timeout") is ParameterSource.DEFAULT:
        timeout = timeouts.Default(timeout)
    node = open_node(options, explains_itself=True)

    async def call() -> int:
        status = 0
        async with node:
            target = Target(node, service, peer, wait, () if calls_all else tags)
            try:
                await target.find()
            except NoRoute as error:
                report_failure(service, error, failure_text(node, original_text(error)), as_json=as_json)
                return 1
            async for message in messages_from(data, sys.stdin):
                if calls_all:
                    has_succeeded = await call_all(
                        node, service, message, tags, timeout, encoding, properties, as_json=as_json
                    )
                else:
                    has_succeeded = await target.call(message, timeout, encoding, properties, as_json=as_json)
                if not has_succeeded:
                    status = 1
        return status

    return run_interruptible(call)


class Target:
    """The provider that --peer names, also after it has restarted with a new uuid; without a name, any provider."""

    def __init__(
        self, node: Node, service: str, name: str | None, wait: float, tags: Sequence[str] = ()
    ) -> None:
        self._node = node
        self._service = service
        self._name = name
        self._wait = wait
        self._tags = tags
        self._uuid: UUID | None = None
        self._has_failed = False

    async def find(self) -> None:
        """Wait for the provider.

        Raises:
            NoRoute: the named peer was not found.
        """
        self._uuid = await find_provider(self._node, self._service, self._name, self._wait, self._tags)

    async def call(
        self,
        data: bytes,
        timeout: float,
        encoding: EncodingName | None,
        properties: dict[str, str],
        *,
        as_json: bool,
    ) -> bool:
        """Like `call_once`."""
        # After a failure, the earlier run may be dead without having exited yet.
        if self._name is not None and (self._has_failed or not self._is_present()):
            try:
                await self.find()
            except NoRoute as error:
                if not self._is_present():  # Otherwise the name has only become ambiguous.
                    report_failure(self._service, error, original_text(error), as_json=as_json)
                    return False
        has_succeeded = await call_once(
            self._node,
            self._service,
            data,
            self._uuid,
            timeout,
            encoding,
            properties,
            self._tags,
            as_json=as_json,
        )
        self._has_failed = not has_succeeded
        return has_succeeded

    def _is_present(self) -> bool:
        return any(peer.uuid == self._uuid for peer in self._node.peers())


async def find_provider(
    node: Node, service: str, peer: str | None, wait: float, tags: Sequence[str] = ()
) -> UUID | None:
    """Wait for a provider of the service; return the chosen peer, or None for any provider.

    Raises:
        NoRoute: the chosen peer was not found.
    """
    if peer is not None:
        return (await find_peer(node, peer, service, wait)).uuid
    with suppress(TimeoutError):
        await node.wait_for_service(service, tags=tags, timeout=wait)
    return None


async def call_once(
    node: Node,
    service: str,
    data: bytes,
    peer: UUID | None,
    timeout: float,
    encoding: EncodingName | None = None,
    properties: dict[str, str] | None = None,
    tags: Sequence[str] = (),
    *,
    as_json: bool,
) -> bool:
    """Call once, print the answer or the items and any error, and return whether the call has succeeded."""
    try:
        async with node.stream(
            service, data, peer=peer, tags=tags, timeout=timeout, encoding=encoding, properties=properties
        ) as items:
            async for first in items:
                if items.is_streamed:
                    await report_items(service, first, items, as_json=as_json)
                else:
                    report_answer(service, first, as_json=as_json)
    except (CallFailed, InvalidValue, NoRoute) as error:
        reason = original_text(error)
        why = failure_text(node, reason) if isinstance(error, NoRoute) else no_peers_text(node) or reason
        report_failure(service, error, why, as_json=as_json)
        return False
    return True


async def call_all(
    node: Node,
    service: str,
    data: bytes,
    tags: Sequence[str],
    timeout: float,
    encoding: EncodingName | None = None,
    properties: dict[str, str] | None = None,
    *,
    as_json: bool,
) -> bool:
    """Call every provider, print each answer or error as it arrives, and return whether all have answered."""
    has_succeeded = True
    try:
        async with node.call_all(
            service, data, tags=tags, timeout=timeout, encoding=encoding, properties=properties
        ) as results:
            async for result in results:
                if result.error is None:
                    report_answer(service, result.value, result.worker, as_json=as_json)
                else:
                    report_failure(
                        service, result.error, original_text(result.error), result.worker, as_json=as_json
                    )
                    has_succeeded = False
    except NoService as error:
        reason = f"no node has the tag {' and '.join(tags)}" if tags else original_text(error)
        report_failure(service, error, no_peers_text(node) or reason, as_json=as_json)
        return False
    if has_succeeded and (incomplete := incomplete_text(node, lambda member: member.may_offer(service))):
        write_notice(incomplete)
    return has_succeeded


def report_answer(service: str, answer: object, provider: str | None = None, *, as_json: bool) -> None:
    """Print an answer, prefixed with the provider's name if one is given."""
    if as_json:
        write_json({**_origin(service, provider), **answer_fields(answer)})
    elif provider is None:
        write_line(answer_text(answer))
    else:
        write_line(f"{printable(provider)}\t{answer_text(answer)}")


async def report_items(service: str, first: object, rest: AsyncIterator[object], *, as_json: bool) -> None:
    """Print the items of a stream. A slow reader of the output holds the handler back, and does not stall this node."""

    def line_of(item: object) -> str:
        return json_line({"service": service, **answer_fields(item)}) if as_json else answer_text(item)

    failure = None
    async with LineWriter() as output:
        await output.write(line_of(first))
        try:
            async for item in rest:
                await output.write(line_of(item))
        except CoveyError as error:  # The writer gives up the buffered lines if its block fails.
            failure = error
    if failure is not None:
        raise failure


def report_failure(
    service: str, error: Exception, reason: str, provider: str | None = None, *, as_json: bool
) -> None:
    """Print why a call was not answered."""
    if as_json:
        write_json({**_origin(service, provider), **error_fields(error, reason)})
    write_notice(reason if provider is None or provider in reason else f"{provider}: {reason}")


def _origin(service: str, provider: str | None) -> dict[str, str]:
    return {"service": service} if provider is None else {"service": service, "name": provider}
