"""Each option that limits access or size has its effect on each transport, or is refused there."""

import sys

import pytest

from tests.messaging.limits import ENDPOINTS, LIMITED, REFUSED

SIZES = ("maxmsgsize", "rcvhwm", "rcvhwm_bytes")
GUARDS = ("authenticator", "zap_domain")


def expectations():
    """Yield each transport, option and outcome. `tests/tipc/inside/test_limits.py` has those of TIPC."""
    for transport in [name for name in ENDPOINTS if not name.startswith("tipc")]:
        yield from ((transport, option, LIMITED) for option in SIZES)
    # No network reaches ipc:// or inproc://.
    for transport in ("tcp", "mesh", "udp", "udp-dgram", "udp-sealed"):
        yield transport, "bindtodevice", LIMITED
    for transport in ("udp-group", "epgm", "epgm-sealed"):
        yield transport, "bindtodevice", REFUSED  # The endpoint names another interface.
    for option in GUARDS:
        yield from ((transport, option, LIMITED) for transport in ("tcp", "ipc"))
        yield from ((transport, option, REFUSED) for transport in ("udp", "udp-dgram", "udp-group", "epgm"))


@pytest.mark.lan
@pytest.mark.parametrize(("transport", "option", "expected"), [*expectations()])
async def test_a_limit_has_its_effect_or_is_refused(lan, transport, option, expected):
    (host,) = lan(hosts=1).hosts
    program = await host.start([sys.executable, "-m", "tests.messaging.limits", transport, option])
    assert await program.readline(timeout=90) == expected


GROUP_MEMBER = """
import asyncio, sys, covey
from tests.messaging.limits import arrives

async def main(scheme, sending, receiving):
    async with covey.Radio(bindtodevice=sending, linger=0) as radio, covey.Dish(bindtodevice=receiving) as dish:
        dish.join("")
        await dish.bind(f"{scheme}://239.192.1.1:5555")
        await radio.connect(f"{scheme}://239.192.1.1:5555")
        return await arrives(radio.send, dish, attempts=600 if sending == receiving else 10)

for devices in (("lo", "lo"), ("lo", "eth0"), ("eth0", "lo")):
    print(asyncio.run(main(sys.argv[1], *devices)), flush=True)
"""


@pytest.mark.lan
@pytest.mark.parametrize("scheme", ["udp", "epgm"])
async def test_bindtodevice_selects_the_interface_of_a_group(lan, scheme):
    (host,) = lan(hosts=1).hosts
    program = await host.start([sys.executable, "-c", GROUP_MEMBER, scheme])
    assert [await program.readline(timeout=90) for _ in range(3)] == ["True", "False", "False"]
