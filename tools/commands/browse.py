"""`covey browse`: list the services advertised over mDNS on the LAN."""

import asyncio

import click

from covey.discovery.mdns import browse, service_types
from covey.discovery.mdns.service import Service
from covey.tools.advice import printable
from covey.tools.options import json_option, wait_option
from covey.tools.output import LineWriter, data_text, json_line, write_json, write_line, write_notice
from covey.tools.signals import run_daemon, run_interruptible


@click.command(short_help="List services that mDNS announces on the LAN.")
@click.argument("service_type", metavar="[TYPE]", required=False)
@click.option(
    "--interface",
    "interfaces",
    metavar="NAME",
    multiple=True,
    help="Network interface to search; repeatable.",
)
@click.option("--follow", is_flag=True, help="Keep running, and print changes.")
@wait_option("How long to search.")
@json_option
def command(
    service_type: str | None, interfaces: tuple[str, ...], wait: float, *, follow: bool, as_json: bool
) -> int:
    """List the services of TYPE, for example _http._tcp. Without TYPE, list the types that are announced.

    Each line has the name, host, port, addresses and properties, separated by tabs.
    """
    if service_type is None:
        if follow:
            raise click.UsageError("--follow needs a TYPE")
        return run_interruptible(lambda: _list_types(interfaces, wait, as_json=as_json))
    if follow:
        return run_daemon(lambda: _follow(service_type, interfaces, as_json=as_json), prints_data=True)
    return run_interruptible(lambda: _list(service_type, interfaces, wait, as_json=as_json))


async def _list_types(interfaces: tuple[str, ...], wait: float, *, as_json: bool) -> int:
    for found in await service_types(wait, interfaces=interfaces):
        if as_json:
            write_json({"type": found})
        else:
            write_line(printable(found))
    return 0


async def _list(service_type: str, interfaces: tuple[str, ...], wait: float, *, as_json: bool) -> int:
    async with browse(service_type, interfaces=interfaces) as browser:
        await asyncio.sleep(wait)
        await browser.wait_resolved()
        services = sorted(browser.services, key=lambda service: service.name)
    for service in services:
        if as_json:
            write_json(service_fields(service))
        else:
            write_line(service_line(service))
    if not services and not as_json:
        write_notice(f"no service of type {service_type} was found")
    return 0


async def _follow(service_type: str, interfaces: tuple[str, ...], *, as_json: bool) -> int:
    async with browse(service_type, interfaces=interfaces) as events, LineWriter() as output:
        async for event in events:
            if as_json:
                await output.write(json_line({"event": event.kind.value, **service_fields(event.service)}))
            else:
                await output.write(f"{event.kind.value}\t{service_line(event.service)}")
    return 0


def service_fields(service: Service) -> dict[str, object]:
    """Return a service as a JSON-serializable dict, escaping property bytes that are not UTF-8."""
    return {
        "name": service.name,
        "type": service.type,
        "host": service.host,
        "port": service.port,
        "addresses": list(service.addresses),
        "properties": {
            key: value.decode("utf-8", "backslashreplace") for key, value in service.properties.items()
        },
    }


def service_line(service: Service) -> str:
    """Return a service as tab-separated fields."""
    properties = " ".join(f"{key}={data_text(value)}" for key, value in service.properties.items())
    cells = (service.name, service.host, str(service.port), " ".join(service.addresses), properties)
    return "\t".join(printable(cell) for cell in cells)
