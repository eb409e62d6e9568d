import asyncio
import errno
import logging
import socket
import sys
from unittest.mock import Mock
from uuid import UUID, uuid4

import pytest

from covey.discovery.beacon import BeaconService, BeaconSettings
from covey.discovery.beacon.codec import PORT
from covey.discovery.beacon.routes import BeaconRoute, Mode
from covey.discovery.medium import Announcement
from covey.errors import InterfaceError, ResourceError
from tests.discovery.sighting_log import SightingLog
from tests.marks import linux_only


def beacon(log: SightingLog, interface: str, uuid: UUID | None = None, port: int = 4000) -> BeaconService:
    return BeaconService(Announcement(uuid or uuid4(), port), log, interfaces=[interface])


async def test_two_nodes_of_a_host_find_each_other_and_leave(loopback: str) -> None:
    first, second = SightingLog(), SightingLog()
    one, two = uuid4(), uuid4()
    async with beacon(first, loopback, one, 4001):
        async with beacon(second, loopback, two, 4002):
            seen = await first.until(lambda sighting: sighting.uuid == two)
            assert seen.endpoint == "tcp://127.0.0.1:4002"
            assert seen.interface == loopback
            await second.until(lambda sighting: sighting.uuid == one)
        await first.until(lambda sighting: sighting.uuid == two and sighting.is_departure)


async def test_a_newcomer_is_answered_before_the_interval_is_over(loopback: str) -> None:
    settings = BeaconSettings(interval=3600.0, burst=())
    first, second = SightingLog(), SightingLog()
    one, two = uuid4(), uuid4()
    async with (
        BeaconService(Announcement(one, 4001), first, interfaces=[loopback], settings=settings) as old,
        BeaconService(Announcement(two, 4002), second, interfaces=[loopback], settings=settings),
    ):
        await second.until(lambda sighting: sighting.uuid == one)
        assert old.statistics().answered == 1


async def test_many_nodes_share_the_port(loopback: str) -> None:
    logs = {uuid4(): SightingLog() for _ in range(12)}
    services = [beacon(log, loopback, uuid) for uuid, log in logs.items()]
    async with asyncio.timeout(60):
        for service in services:
            await service.__aenter__()
        for uuid, log in logs.items():
            for other in logs.keys() - {uuid}:
                await log.until(lambda sighting, other=other: sighting.uuid == other)  # type: ignore[misc]
        for service in services:
            await service.__aexit__(None, None, None)


async def test_the_first_beacon_leaves_before_entering_returns(loopback: str) -> None:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as listener:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listener.bind(("", PORT))
        listener.setblocking(False)
        uuid = uuid4()
        async with beacon(SightingLog(), loopback, uuid):
            assert listener.recv(100) == b"ZRE\x01" + uuid.bytes + (4000).to_bytes(2, "big")


async def test_receives_its_own_echo_but_does_not_report_it(loopback: str) -> None:
    log, other = SightingLog(), SightingLog()
    uuid = uuid4()
    async with beacon(log, loopback, uuid) as service, beacon(other, loopback):
        await other.until(lambda sighting: sighting.uuid == uuid)
        assert all(sighting.uuid != uuid for sighting in log.heard)
        assert service.statistics().own >= 1


async def test_an_unknown_interface_is_a_usage_error() -> None:
    with pytest.raises(InterfaceError, match="nosuch0"):
        async with beacon(SightingLog(), "nosuch0"):
            pass


async def test_a_port_that_is_not_shared_is_named(loopback: str) -> None:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as selfish:
        selfish.bind(("", PORT))
        with pytest.raises(ResourceError, match="UDP port 5670: in use") as caught:
            async with beacon(SightingLog(), loopback):
                pass
    assert caught.value.errno == errno.EADDRINUSE


async def test_refused_sends_are_counted_logged_once_and_retried(
    loopback: str, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    if sys.platform == "linux":
        from covey.discovery.beacon.linux import LinuxSocket as Socket
    else:
        from covey.discovery.beacon.udp import UdpSocket as Socket
    works = asyncio.Event()
    send = Socket.send

    def refuse_at_first(udp: Socket, datagram: bytes, route: BeaconRoute) -> None:
        if len(errors) < 3:
            errors.append(OSError(errno.ENETDOWN, "Network is down"))
            raise errors[-1]
        send(udp, datagram, route)
        works.set()

    errors: list[OSError] = []
    monkeypatch.setattr(Socket, "send", refuse_at_first)
    settings = BeaconSettings(burst=(0.01, 0.02, 0.03), answer_gap=0.001)
    with caplog.at_level(logging.WARNING):
        async with (
            asyncio.timeout(60),
            BeaconService(
                Announcement(uuid4(), 1),
                SightingLog(),
                interfaces=[loopback],
                modes=[Mode.BROADCAST],
                settings=settings,
            ) as service,
        ):
            await works.wait()
            assert service.statistics().send_errors == 3
    assert [record.message for record in caplog.records] == [
        "beacon (broadcast) on lo: Network is down; trying again"
    ]


async def test_garbage_and_floods_leave_the_service_alive(loopback: str) -> None:
    log, other = SightingLog(), SightingLog()
    uuid = uuid4()
    async with beacon(log, loopback) as service:
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as attacker:
            attacker.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
            for number in range(500):
                junk = (
                    b"ZRE\x01" + number.to_bytes(16, "big") + b"\x00\x09" if number % 2 else b"\xff" * number
                )
                attacker.sendto(junk, ("127.255.255.255", PORT))
        async with beacon(other, loopback, uuid):
            await log.until(lambda sighting: sighting.uuid == uuid)
        assert service.statistics().foreign > 0


async def test_leaving_twice_is_harmless_and_entering_again_works(loopback: str) -> None:
    service = beacon(SightingLog(), loopback)
    async with service:
        pass
    await service.__aexit__(None, None, None)
    async with service:
        assert [interface.name for interface in service.interfaces] == [loopback]


@linux_only("only Linux counts the datagrams that a socket drops")
def test_kernel_buffer_overruns_are_counted() -> None:
    from covey.discovery.beacon.linux import LinuxSocket

    hearing = LinuxSocket(4, PORT)
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sending:
        for _ in range(5000):
            sending.sendto(b"ZRE", ("127.0.0.1", PORT))
        received = 0
        while hearing.receive() is not None:
            received += 1
        sending.sendto(b"ZRE", ("127.0.0.1", PORT))
        assert hearing.receive() is not None
    hearing.close()
    assert received < 5000
    assert received + hearing.overrun == 5000


@pytest.mark.integration
@pytest.mark.parametrize(
    ("calm_after", "in_a_few", "in_a_crowd"), [(3600.0, 0.0, 0.02), (0.0, 1.1**12 / 40, 1.1**12 / 40)]
)
async def test_reads_are_delayed_in_a_stable_mesh_but_not_for_newcomers(
    loopback: str, monkeypatch: pytest.MonkeyPatch, calm_after: float, in_a_few: float, in_a_crowd: float
) -> None:
    settings = BeaconSettings(segment_rate=1.0, calm_after=calm_after)
    uuids, log = [uuid4() for _ in range(3)], SightingLog()
    async with BeaconService(
        Announcement(uuid4(), 4000), log, interfaces=[loopback], settings=settings
    ) as old:
        async with (
            BeaconService(
                Announcement(uuids[0], 4001), SightingLog(), interfaces=[loopback], settings=settings
            ),
            BeaconService(
                Announcement(uuids[1], 4002), SightingLog(), interfaces=[loopback], settings=settings
            ),
        ):
            async with asyncio.timeout(60):
                while old.statistics().interval < 3.0:
                    await log.until(lambda sighting: sighting.uuid in uuids)
                    log.heard.clear()
            assert old._read_delay() == pytest.approx(in_a_few)
            monkeypatch.setattr("covey.discovery.beacon.service._LARGE_MESH", 2)
            assert old._read_delay() == pytest.approx(in_a_crowd)
            monkeypatch.undo()
        old.announce()
        assert calm_after == 0.0 or old._read_delay() == 0.0


async def test_a_busy_node_does_not_postpone_due_timers(loopback: str) -> None:
    loop = asyncio.get_running_loop()
    async with beacon(SightingLog(), loopback) as service:
        service._check_at = loop.time() - 1.0
        service.transmit()
        timer = service._timer.handle
        assert timer is not None
        while loop.time() <= timer.when():
            """The event loop never gets to run."""
        service.transmit()
        assert service._timer.handle is timer
        assert not timer.cancelled()


@pytest.mark.unexpected_errors
async def test_beacons_continue_after_an_error_in_their_timer(
    loopback: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with beacon(SightingLog(), loopback) as service:
        monkeypatch.setattr(service, "transmit", Mock(side_effect=MemoryError))
        service._on_timer()
        monkeypatch.undo()
        timer = service._timer.handle
        assert timer is not None
        assert timer.when() < asyncio.get_running_loop().time() + 1.0


async def test_interfaces_are_watched_once_there_are_descriptors(
    loopback: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with beacon(SightingLog(), loopback) as service:
        for name in ("subscribe", "read_interfaces"):
            monkeypatch.setattr(f"covey.system.interface_snapshot.{name}", Mock(side_effect=OSError(24, "")))
        service._watch_host()
        assert service._watch is None
        later = service._watch_later.handle
        monkeypatch.undo()
        assert later is not None
        later._run()
        assert service._watch is not None
