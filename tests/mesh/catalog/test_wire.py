import pytest
from hypothesis import given
from hypothesis import strategies as st

from covey.errors import OptionError
from covey.mesh.catalog.wire import (
    Details,
    OfferedPort,
    PortDetails,
    decode,
    decode_details,
    encode,
    encode_details,
)
from covey.mesh.headers import MAX_DETAILS

TAGS = st.lists(st.text(min_size=1, max_size=5).filter(str.isprintable), max_size=3).map(tuple)


@given(st.integers(1, 65535), st.booleans(), TAGS, st.sampled_from(["", "10.0.0.9", "fd00::9"]))
def test_an_offer_survives_a_round_trip(port, is_up, tags, address):
    offered = OfferedPort("web", port, is_up, tags, address)
    assert decode(encode(offered)) == offered


def test_the_format_is_the_documented_one():
    assert (
        encode(OfferedPort("postgres", 5432, True, ("role=primary",)))
        == "port://postgres 5432 up role=primary"
    )


@pytest.mark.parametrize(
    "service",
    [
        "uptime",
        "port://web 0 up",
        "port://web 65536 up",
        "port://web 80 great",
        "port://web 80 up\n",
        "port://web 80 up a%0Ab",
        "port://db.web 80 up",
        "port://Web 80 up",
        "port://tag 80 up",
        "port://web 0.0.0.0:80 up",
        "port://web 224.0.0.1:80 up",
        "port://web fe80::1:80 up",
        "port://web 10.0.0:80 up",
        "port://web example.org:80 up",
    ],
)
def test_other_services_are_no_offers(service):
    assert decode(service) is None


def test_an_offer_that_fits_while_up_also_fits_while_down():
    tag = "x" * (255 - len("port://web 80 up "))
    with pytest.raises(OptionError, match="2 too many"):
        encode(OfferedPort("web", 80, True, (tag,)))


def test_details_survive_a_round_trip_and_stay_within_their_limit():
    ports = {f"{'x' * 62} [fd00::1]:{port}": PortDetails(1, '"' * 200) for port in range(256)}
    few = Details("db1", "1", ("10.0.0.2/24",), ("172.17.0.1/16",), True, dict([*ports.items()][:3]))
    assert decode_details(encode_details(few)) == few
    text = encode_details(Details("db1", "1", ("10.0.0.2/24",), ports=ports))
    assert len(text) <= MAX_DETAILS
    assert len(decode_details(text).ports) == 256


@pytest.mark.parametrize(
    "addresses",
    ["[]", "7", '["nas/24"]', '["0.0.0.0/0"]', '["224.0.0.1/4"]', '["fe80::1/64"]', '["FD00::1/64"]'],
)
def test_details_without_usable_addresses_are_ignored(addresses):
    assert decode_details(f'{{"host": "a", "id": "1", "addresses": {addresses}}}') is None
