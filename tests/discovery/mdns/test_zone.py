import asyncio
import errno
import logging
from contextlib import AsyncExitStack
from itertools import islice

import pytest
from zeroconf import Zeroconf, current_time_millis
from zeroconf._engine import AsyncEngine

from covey.discovery.mdns import advertise
from covey.discovery.mdns.zone import Zone, names_for
from covey.errors import ResourceError


def test_names_are_numbered_and_stay_short_enough() -> None:
    assert list(islice(names_for("Kitchen"), 3)) == ["Kitchen", "Kitchen-2", "Kitchen-3"]
    long = list(names_for("ü" * 31 + "x"))
    assert (long[0][-1], long[1]) == ("x", "ü" * 30 + "-2")
    assert all(len(name.encode()) <= 63 for name in long)


def test_a_dot_is_replaced_by_a_lookalike() -> None:
    assert next(names_for("v1.0")) == "v1\u20240"


@pytest.mark.integration
async def test_programs_of_one_host_do_not_take_each_others_names(loopback: str) -> None:
    async with (
        advertise("Kitchen", "_http._tcp", 80, interfaces=[loopback]) as first,
        advertise("Kitchen", "_http._tcp", 81, interfaces=[loopback]) as second,
    ):
        assert (first.service.name, second.service.name) == ("Kitchen", "Kitchen-2")


@pytest.mark.integration
@pytest.mark.parametrize("ports", [(80, 81), (80, 80)])
async def test_equal_services_that_start_together_get_names_and_hosts_of_their_own(loopback, ports):
    services = [advertise("Hall", "_http._tcp", port, interfaces=[loopback]) for port in ports]
    async with AsyncExitStack() as stack:
        await asyncio.gather(*map(stack.enter_async_context, services))
        assert {each.service.name for each in services} == {"Hall", "Hall-2"}
        assert services[0].service.host != services[1].service.host


@pytest.mark.integration
async def test_a_service_keeps_its_host_name_when_it_restarts(loopback):
    async with advertise("Porch", "_http._tcp", 80, interfaces=[loopback]) as first:
        pass
    async with advertise("Porch", "_http._tcp", 81, interfaces=[loopback]) as second:
        assert (second.service.name, second.service.host) == ("Porch", first.service.host)


@pytest.mark.integration
async def test_no_delayed_answer_follows_a_goodbye(loopback, monkeypatch):
    ttls = []

    def record(out, *_):
        ttls.extend(answer.ttl for answer, _ in out.answers)

    async with advertise("Shed", "_http._tcp", 80, interfaces=[loopback]) as advertisement:
        responder = advertisement._zone.zeroconf
        (info,) = responder.registry.async_get_service_infos()
        monkeypatch.setattr(responder, "async_send", record)
        # A query's answer waits for 20 to 120 ms, which is less than the goodbyes take.
        responder.out_queue.async_add(current_time_millis(), {info.dns_service(): set()})
    assert set(ttls) == {0}


@pytest.fixture
def slow_start(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make zeroconf take longer to start than its default timeout, as it does on an overloaded machine."""
    create_endpoints, wait_for_start = AsyncEngine._async_create_endpoints, Zeroconf.async_wait_for_start

    async def create_slowly(engine: AsyncEngine) -> None:
        await asyncio.sleep(0.1)
        await create_endpoints(engine)

    monkeypatch.setattr(AsyncEngine, "_async_create_endpoints", create_slowly)
    monkeypatch.setattr(
        Zeroconf, "async_wait_for_start", lambda zc, timeout=0.01: wait_for_start(zc, timeout)
    )


@pytest.mark.usefixtures("slow_start")
async def test_a_zone_works_after_a_slow_start(loopback: str) -> None:
    async with Zone([loopback]) as zone:
        await zone.zeroconf.async_wait_for_start()  # Every query and registration begins with this call.
        assert zone.zeroconf.started


@pytest.mark.usefixtures("slow_start")
async def test_a_zone_that_does_not_start_is_closed(loopback: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("covey.discovery.mdns.zone._START_TIMEOUT", 0.01)
    zone = Zone([loopback])
    with pytest.raises(ResourceError, match="did not start"):
        await zone.__aenter__()
    assert zone.zeroconf.done


async def test_an_interface_that_goes_down_logs_no_traceback(
    loopback: str, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.DEBUG, "zeroconf")
    async with Zone([loopback]) as zone:
        protocol = zone.zeroconf.engine.protocols[0]
        protocol.error_received(OSError(errno.ENETUNREACH, "Network is unreachable"))
        protocol.error_received(OSError(errno.EBADF, "Bad file descriptor"))
    assert [record.exc_info[1].errno for record in caplog.records if record.exc_info] == [errno.EBADF]
    assert not logging.getLogger("zeroconf").filters
