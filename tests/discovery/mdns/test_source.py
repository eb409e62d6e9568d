import asyncio
import errno
import socket
import struct
from uuid import UUID, uuid4

import pytest
from zeroconf import IPVersion
from zeroconf.asyncio import AsyncServiceInfo, AsyncZeroconf

from covey.discovery.beacon import SealedBeacons
from covey.discovery.mdns import MdnsSource, OpenText, SealedText, advertise, browse, service_types, zone
from covey.discovery.mdns.service import ServiceEventKind
from covey.discovery.mdns.source import SERVICE_TYPE
from covey.discovery.medium import Announcement
from covey.errors import InterfaceError, StateError
from covey.security.mesh_seals import BeaconSealer
from covey.security.secret import Secret
from tests.discovery.sighting_log import SightingLog

KEY = bytes(range(32))


def source(log: SightingLog, interface: str, uuid: UUID, port: int, **options: object) -> MdnsSource:
    announcement = Announcement(uuid, port, KEY)
    return MdnsSource(announcement, log, interfaces=[interface], **options)  # type: ignore[arg-type]


@pytest.mark.integration
async def test_two_nodes_find_each_other_and_leave(loopback: str) -> None:
    first, second = SightingLog(), SightingLog()
    one, two = uuid4(), uuid4()
    async with source(first, loopback, one, 4001, name="kitchen") as kitchen:
        assert await kitchen.wait_started()
        async with source(second, loopback, two, 4002, name="kitchen") as other:
            seen = await first.until(lambda sighting: sighting.uuid == two)
            assert (seen.endpoint, seen.via) == ("tcp://127.0.0.1:4002", "mdns")
            assert (await second.until(lambda sighting: sighting.uuid == one)).public_key is None
            assert await other.wait_started()
            names = {kitchen.name, other.name}
            assert names == {f"kitchen {uuid.hex[:6]}" for uuid in (one, two)}
        await first.until(lambda sighting: sighting.uuid == two and sighting.is_departure)
        assert kitchen.counts["lost"] == 1


@pytest.mark.integration
async def test_members_of_a_secret_mesh_find_only_each_other(loopback: str) -> None:
    def member(mesh: str) -> SealedText:
        return SealedText(SealedBeacons(BeaconSealer(Secret(bytes(32)), mesh), 1))

    logs = [SightingLog(), SightingLog(), SightingLog(), SightingLog()]
    one, two = uuid4(), uuid4()
    async with (
        source(logs[0], loopback, one, 4001, codec=member("lab"), name="secret name") as hidden,
        source(logs[1], loopback, two, 4002, codec=member("lab")),
        source(logs[2], loopback, uuid4(), 4003, codec=member("other")),
        source(logs[3], loopback, uuid4(), 4004, codec=OpenText()),
    ):
        seen = await logs[0].until(lambda sighting: sighting.uuid == two)
        assert (seen.endpoint, seen.public_key) == ("tcp://127.0.0.1:4002", KEY)
        await logs[1].until(lambda sighting: sighting.uuid == one)
        assert "secret" not in hidden.name
        async with asyncio.timeout(60), browse(SERVICE_TYPE, interfaces=[loopback]) as events:
            while len(events.services) < 4:
                await anext(events)
        assert logs[2].heard == logs[3].heard == []


async def test_leaving_while_starting_is_quiet(loopback: str) -> None:
    async with source(SightingLog(), loopback, uuid4(), 4001) as waiting:
        assert not waiting.is_running


def label(text: str) -> bytes:
    return bytes((len(text),)) + text.encode()


def invented(numbers: range) -> bytes:
    """Return an mDNS answer that names nonexistent nodes."""
    kind = label("_covey") + label("_tcp") + label("local") + b"\0"
    answers = b""
    for number in numbers:
        instance = label(f"nobody {number}") + kind
        answers += kind + struct.pack("!HHIH", 12, 1, 4500, len(instance)) + instance
    return struct.pack("!HHHHHH", 0, 0x8400, 0, len(numbers), 0, 0) + answers


@pytest.mark.integration
async def test_mdns_is_suspended_during_a_flood(loopback: str, caplog: pytest.LogCaptureFixture) -> None:
    log, late = SightingLog(), uuid4()
    async with source(log, loopback, uuid4(), 4001, flood=(1.0, 100.0), flood_pause=0.1) as flooded:
        assert await flooded.wait_started()
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as outsider:
            outsider.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, socket.inet_aton("127.0.0.1"))
            for start in (0, 60):
                outsider.sendto(invented(range(start, start + 60)), ("224.0.0.251", 5353))
        async with source(SightingLog(), loopback, late, 4002):
            await log.until(lambda sighting: sighting.uuid == late)
    assert "mDNS is flooded" in caplog.text


async def test_a_host_without_mdns_logs_a_warning(loopback, monkeypatch, caplog) -> None:
    def refuse(_zone):
        raise PermissionError(errno.EACCES, "Permission denied")

    monkeypatch.setattr(zone.Zone, "_open_responder", refuse)
    async with source(SightingLog(), loopback, uuid4(), 4001) as useless:
        assert not await useless.wait_started()
    assert "mDNS does not work here" in caplog.text


@pytest.mark.integration
async def test_mdns_starts_once_its_adapter_is_plugged_in_again(loopback, monkeypatch) -> None:
    names = iter(["unplugged0"])
    current = zone.current_interfaces
    monkeypatch.setattr(
        zone, "current_interfaces", lambda _, ipv6: current([next(names, loopback)], ipv6=ipv6)
    )
    monkeypatch.setattr("covey.discovery.mdns.source._INTERFACE_RETRY", 0.01)
    async with source(SightingLog(), loopback, uuid4(), 4001) as waiting:
        assert await waiting.wait_started()


@pytest.mark.integration
async def test_browsing_follows_a_service_from_hello_to_goodbye(loopback: str) -> None:
    async with asyncio.timeout(60), browse("_ipp._tcp", interfaces=[loopback]) as events:
        async with advertise(
            "Drucker im Flur", "_ipp._tcp", 631, properties={"rp": "ipp/print"}, interfaces=[loopback]
        ) as advertised:
            found = await anext(events)
            assert found.kind is ServiceEventKind.FOUND
            assert found.service == advertised.service
            assert found.service.addresses == ("127.0.0.1",)
            assert found.service.properties == {"rp": b"ipp/print"}
            assert events.services == [found.service]
            assert await service_types(2, interfaces=[loopback]) == ["_ipp._tcp"]
        lost = await anext(events)
        assert (lost.kind, lost.service.name) == (ServiceEventKind.LOST, "Drucker im Flur")
        assert events.services == []


@pytest.mark.integration
async def test_subtypes_need_no_underscore(loopback: str) -> None:
    other = AsyncZeroconf(interfaces=["127.0.0.1"], ip_version=IPVersion.V4Only)
    kind, name = "printer._sub._http._tcp.local.", "Laser._http._tcp.local."
    info = AsyncServiceInfo(kind, name, 80, server="laser.local.", parsed_addresses=["127.0.0.1"])
    async with asyncio.timeout(60), browse("printer._sub._http._tcp", interfaces=loopback) as events:
        await (await other.async_register_service(info))
        assert (await anext(events)).service.name == "Laser"
        await other.async_close()
        assert (await anext(events)).kind is ServiceEventKind.LOST


async def test_iteration_ends_even_if_the_exit_is_cancelled(loopback: str) -> None:
    events = await browse("_nosuch._tcp", interfaces=[loopback]).__aenter__()
    events._stack.push_async_callback(asyncio.Event().wait)
    reading = asyncio.ensure_future(anext(events, None))
    await asyncio.sleep(0)
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(0):
            await events.__aexit__(None, None, None)
    assert await asyncio.wait_for(reading, 10) is None


async def test_unknown_interfaces_are_a_usage_error() -> None:
    with pytest.raises(InterfaceError):
        async with browse("_ipp._tcp", interfaces=["nosuch0"]):
            pass
    with pytest.raises(InterfaceError):
        async with advertise("x", "_ipp._tcp", 1, interfaces=["nosuch0"]):
            pass


async def test_one_interface_may_be_given_as_text() -> None:
    with pytest.raises(InterfaceError, match="'nosuch0'"):
        async with browse("_ipp._tcp", interfaces="nosuch0"):
            pass
    with pytest.raises(InterfaceError, match="'nosuch0'"):
        async with advertise("x", "_ipp._tcp", 1, interfaces="nosuch0"):
            pass


async def test_browsing_requires_entering_and_ends_on_exit(loopback: str) -> None:
    browser = browse("_ipp._tcp", interfaces=loopback)
    with pytest.raises(StateError, match="async with"):
        await anext(browser)
    async with browser:
        waiting = asyncio.create_task(anext(browser, None))
        await asyncio.sleep(0)
    async with asyncio.timeout(60):
        assert await waiting is None


@pytest.mark.integration
async def test_a_simultaneous_name_claim_is_resolved_by_renaming(
    loopback: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Both probe simultaneously, hear nothing and announce, and only then learn of each other."""
    monkeypatch.setattr("random.randint", lambda least, _: least)
    contenders = [advertise("Kitchen", "_http._tcp", port, interfaces=loopback) for port in (81, 82)]
    async with browse("_http._tcp", interfaces=loopback) as browser:
        async with asyncio.TaskGroup() as tasks:
            entering = [tasks.create_task(contender.__aenter__()) for contender in contenders]
        try:
            names = {entry.result().service.name: entry.result().service.port for entry in entering}
            assert set(names) == {"Kitchen", "Kitchen-2"}
            async with asyncio.timeout(60):
                while {service.name: service.port for service in browser.services} != names:
                    await anext(browser)
        finally:
            for contender in contenders:
                await contender.__aexit__(None, None, None)
