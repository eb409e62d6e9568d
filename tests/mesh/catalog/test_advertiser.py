"""The names and properties that mDNS announces for offers. `tests/lan/scenarios/test_catalog.py` asks Avahi."""

import pytest

from covey.discovery.mdns import Service
from covey.mesh.catalog.advertiser import instance_name, txt_properties
from covey.mesh.catalog.offer import offer_settings


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        (("web", "Lab_PC"), "web on lab-pc"),
        (("web", "cellar", 8080), "web on cellar (8080)"),
        (("w" * 62, "cellar"), "w" * 53 + " on cellar"),
        (("w" * 62, "m" * 63, 8080), "w" * 26 + " on " + "m" * 26 + " (8080)"),
    ],
)
def test_an_instance_is_named_after_its_offer_and_machine(arguments, expected):
    assert instance_name(*arguments) == expected


def test_each_key_of_the_tags_becomes_one_property():
    tags = ["=x", "gpu", "path=/a=b", "zone=1", "zone=2"]
    assert txt_properties(tags) == {"gpu": b"", "path": b"/a=b", "zone": b"1,2"}


def test_the_longest_tag_of_an_offer_fits_into_txt():
    tags = offer_settings("w", 1, tags="k=" + "v" * 237, advertise="_http._tcp").tags
    assert Service("w", "_http._tcp", 1, properties=txt_properties(tags)).properties == {"k": b"v" * 237}
