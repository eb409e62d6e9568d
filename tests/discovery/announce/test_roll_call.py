import random
from contextlib import suppress
from uuid import uuid4

from msgspec.structs import replace

from covey.discovery.announce.roll_call import Description, RollCalls
from covey.discovery.announce.wire import Advertisement, OpenSealing
from covey.discovery.beacon.routes import Mode
from covey.discovery.beacon.udp import Datagram
from covey.discovery.nearby import NearbyNodes
from covey.discovery.sighting import Place
from covey.errors import ProtocolError

OWN = Advertisement(
    "worker", 1, 2, "lab", {"X-COVEY-PREFIXES": "00", "colour": "red"}, ("gpu",), services=("a",)
)
TOKEN = b"12345678"


def test_only_another_member_of_the_same_mesh_accepts_a_roll_call():
    asker, other = (RollCalls(uuid4(), OpenSealing()) for _ in range(2))
    datagram = asker.call(TOKEN, OWN)
    assert other.token_in(datagram, OWN) == TOKEN
    assert other.token_in(datagram, replace(OWN, mesh="shop")) is None
    assert asker.token_in(datagram, OWN) is None


def test_a_description_that_is_too_large_still_has_the_name_and_the_prefixes():
    large = replace(OWN, services=tuple(f"service {number}" for number in range(200)))
    description = Description.decode(Description(uuid4(), large, 2.5, is_certain=True).encode(1200))
    assert (description.is_partial, description.is_certain, description.silence) == (True, True, 2.5)
    assert description.advertisement == replace(
        OWN, headers={"X-COVEY-PREFIXES": "00"}, groups=(), services=()
    )


def test_a_damaged_description_is_refused_or_still_has_a_port():
    generator = random.Random(1)
    content = Description(uuid4(), OWN, 1, is_certain=False).encode(1200)
    for _ in range(500):
        damaged = bytearray(content[: generator.randint(1, len(content))])
        damaged[generator.randrange(len(damaged))] = generator.randrange(256)
        with suppress(ProtocolError):
            assert Description.decode(bytes(damaged)).advertisement.port


def test_the_doctor_takes_a_roll_call_for_a_datagram_of_covey_and_not_for_a_further_node():
    nearby = NearbyNodes(None)
    datagram = RollCalls(uuid4(), OpenSealing()).call(TOKEN, OWN)
    nearby.record(Datagram(datagram, "10.0.0.2", 7, 1, Mode.BROADCAST), Place("10.0.0.2", 7, "eth0", 1))
    assert (nearby.nodes, nearby.covey_ports) == ((), {("10.0.0.2", 7)})
