"""The census that a member sends to new nodes."""

from types import SimpleNamespace
from uuid import UUID

import pytest

from covey.discovery.announce.census import CensusExchange, fingerprint
from covey.discovery.announce.wire import WANTS_CENSUS
from covey.discovery.sighting import Place

CABLE, WIFI = Place("10.0.0.9", 5670, "eth0", 1), Place("10.1.0.9", 5670, "wlan0", 2)


@pytest.mark.parametrize(("size", "is_reused"), [(5, False), (40, True)])
def test_only_a_long_list_is_reused_and_only_briefly_on_the_same_link(size, is_reused):
    members = [UUID(int=number) for number in range(size)]
    exchange = CensusExchange(SimpleNamespace(census_for=lambda _request: members))
    exchange.handle_request(SimpleNamespace(uuid=(asking := members[0]), flags=WANTS_CENSUS))

    def listed(place, now):
        return exchange.census_for(asking, place, 255, now).fingerprints

    assert listed(CABLE, 0.0) == tuple(map(fingerprint, members[1:]))
    exchange.forget(members.pop())
    assert listed(CABLE, 0.01) == tuple(map(fingerprint, members[1:]))
    for number, (place, now) in enumerate([(CABLE, 0.02), (CABLE, 0.2), (WIFI, 0.21)], 100):
        members.append(UUID(int=number))
        assert (fingerprint(members[-1]) in listed(place, now)) == (number > 100 or not is_reused)
