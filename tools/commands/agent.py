"""`covey agent`: run a node and report events."""

from __future__ import annotations

import os
import socket
import sys
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AsyncExitStack
from typing import TYPE_CHECKING

import click

from covey.errors import OptionError
from covey.mesh.headers import HEADER_MQTT
from covey.tools.nodes import open_node
from covey.tools.options import MeshCommand, MeshOptions, json_option, mesh_options
from covey.tools.output import LineWriter, json_line, on_terminal, write_notice
from covey.tools.reports import (
    Machine,
    candidate_fields,
    event_fields,
    event_line,
    judged_interfaces,
    started_fields,
    started_line,
)
from covey.tools.signals import run_interruptible

if TYPE_CHECKING:
    from covey.mesh.node import Node
    from covey.mqtt.server import MqttServer
    from covey.tools.web.server import StatusPage


@click.command(cls=MeshCommand, short_help="Run a node and report what happens in its mesh.")
@mesh_options
@click.option("--group", "groups", multiple=True, metavar="GROUP", help="Join this group; repeatable.")
@click.option(
    "--http",
    metavar="[ADDRESS:]PORT",
    envvar="COVEY_HTTP",
    show_envvar=True,
    help="Show this node on a web page at this port, with metrics for Prometheus under /metrics. Without ADDRESS only"
    " this machine can open it; with one, anybody who reaches it can see the nodes of the mesh. Needs covey[agent].",
)
@click.option(
    "--show-values",
    is_flag=True,
    envvar="COVEY_SHOW_VALUES",
    show_envvar=True,
    help="Let the web page show published values, plots and images. Without it the page shows names"
    " and rates only.",
)
@click.option(
    "--mqtt", is_flag=True, help="Let MQTT clients connect, as `covey mqtt` does with its default settings."
)
@click.option(
    "--api",
    is_flag=True,
    help="At the port of --http, also offer MQTT over WebSocket (/mqtt), and topics and services by plain HTTP.",
)
@click.option(
    "--allow-origin",
    "origins",
    metavar="URL",
    multiple=True,
    help="With --api: let the pages of this site connect, such as https://dash.example.org; repeatable.",
)
@json_option
def command(
    options: MeshOptions,
    groups: tuple[str, ...],
    origins: tuple[str, ...],
    *,
    http: str | None,
    show_values: bool,
    mqtt: bool,
    api: bool,
    as_json: bool,
) -> int:
    """Run a node until Ctrl-C or SIGTERM, and report which nodes join, leave and send messages.

    The report begins with this node's name and endpoint, the network interfaces it uses, and the state of TIPC.

    On a terminal it is a live table: type to filter it, and scroll with the arrow keys. Elsewhere each event is one
    line, or with --json one object.
    """
    if show_values and http is None:
        raise OptionError("show-values", "needs --http, as it is about the web page")
    if api and http is None:
        raise OptionError("api", "needs --http PORT, the port at which it is offered")
    if origins and not api:
        raise OptionError("allow-origin", "needs --api")
    node = open_node(options, headers=_mqtt_headers() if mqtt else None)
    report = choose_report(as_json=as_json)
    tipc = tipc_status()
    page = None
    if http is not None:
        page = _status_page(node, options, http, show_values=show_values, origins=origins)

    async def stay() -> int:
        async with AsyncExitStack() as stack:
            await stack.enter_async_context(node)
            for group in groups:
                await node.join(group)
            if mqtt or api:
                server = await _mqtt_server(stack, node, options, listens=mqtt)
                if api and page is not None:
                    from covey.mqtt.web import WebApi

                    WebApi(node, server.broker, origins).add_to(page.application)
            if page is not None:
                write_notice(f"this node is shown at {await stack.enter_async_context(page)}")
            tell_systemd("READY=1")
            await report(node, Machine(*tipc, judged_interfaces(options.interfaces)))
        return 0

    return run_interruptible(stay, stopped=0)


def _mqtt_headers() -> dict[str, str]:
    from covey.tools.commands.mqtt import PORT

    return {HEADER_MQTT: str(PORT)}


async def _mqtt_server(
    stack: AsyncExitStack, node: Node, options: MeshOptions, *, listens: bool
) -> MqttServer:
    """Start a broker on a running node; it accepts connections by TCP if it `listens`."""
    from covey.mqtt.broker import ClientLimits
    from covey.mqtt.server import MqttServer
    from covey.tools.commands.mqtt import PORT, TLS_PORT
    from covey.tools.mqtt_serving import access_of, listen

    server = await stack.enter_async_context(MqttServer(node, access_of(node, options), ClientLimits()))
    if listens:
        write_notice(await listen(server, options, port=PORT, tls_port=TLS_PORT))
    return server


def tell_systemd(state: str) -> None:
    """Report a state to the service manager, if there is one (sd_notify(3))."""
    address = os.environ.get("NOTIFY_SOCKET", "")
    if address and sys.platform == "linux":
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
            manager.sendto(state.encode(), address.replace("@", "\0", 1) if address[0] == "@" else address)


Report = Callable[["Node", Machine], Awaitable[None]]


def choose_report(*, as_json: bool) -> Report:
    """Return the report function for the output; only a terminal needs the renderer."""
    if as_json:
        return report_json
    if on_terminal():
        from covey.tools.live import report_live

        return report_live
    return report_lines


async def report_json(node: Node, machine: Machine) -> None:
    """Print the node's start and all events as JSON, one object a line."""
    about = {"tipc": machine.tipc, "interfaces": [candidate_fields(each) for each in machine.interfaces]}
    async with LineWriter() as output:
        await output.write(json_line(started_fields(node, time.time()) | about))
        async for event in node.events():
            await output.write(json_line(event_fields(event, time.time())))


async def report_lines(node: Node, machine: Machine) -> None:
    """Print the node's start, the state of this machine, and all events, one line each."""
    async with LineWriter() as output:
        for line in (started_line(node, time.time()), *machine.lines()):
            await output.write(line)
        async for event in node.events():
            await output.write(event_line(event, time.time()))


def tipc_status() -> tuple[dict[str, object], str]:
    """Return the state of TIPC on this machine, for JSON and as text, without loading the kernel's module.

    Blocks for a moment: call it before the event loop runs.
    """
    from covey.mesh.media.manager import knows_tipc
    from covey.transports.tipc.sockets import ABSENT_MESSAGE, module_installed

    if not knows_tipc():
        absent = {"available": False, "module_installed": module_installed(), "reason": ABSENT_MESSAGE}
        return absent, ABSENT_MESSAGE
    from covey.transports.tipc.address import format_node
    from covey.transports.tipc.availability import probe

    found = probe()
    links = [{"name": each.name, "up": each.is_up, "tolerance_ms": each.tolerance_ms} for each in found.links]
    return {
        "available": found.available,
        "module_installed": found.module_installed,
        "identity": found.identity,
        "node": format_node(found.node),
        "bearers": list(found.bearers),
        "links": links,
    }, found.describe()


def _status_page(
    node: Node, options: MeshOptions, place: str, *, show_values: bool, origins: Sequence[str]
) -> StatusPage:
    """Return the page, not yet served.

    Raises:
        OptionError: a package that it needs is not installed.
        EndpointError: `place` is invalid.
    """
    try:
        from covey.tools.web.server import StatusPage, where_to_serve
    except ModuleNotFoundError as error:
        raise OptionError("http", f"needs {error.name}: pip install 'covey[agent]'") from None
    from covey.tools.web.status import Status

    status = Status(node, options.trust.chosen_mode(), options.interfaces)
    return StatusPage(node, status, where_to_serve(place), show_values=show_values, origins=origins)
