import pytest

from covey.discovery.mdns.service import Service, browsed_type, full_type, short_name, short_type
from covey.errors import OptionError


@pytest.mark.parametrize("written", ["_http._tcp", "_http._tcp.", "_http._tcp.local", "_http._tcp.local."])
def test_service_types_accept_the_usual_notations(written: str) -> None:
    assert full_type(written) == "_http._tcp.local."
    assert short_type(full_type(written)) == "_http._tcp"


@pytest.mark.parametrize(
    "written",
    ["", "http", "_http", "_http._sctp", "_-a._tcp", "_1234._udp", "_a" * 10 + "._tcp", "_http._tcp.org"],
)
def test_an_invalid_service_type_is_refused(written: str) -> None:
    with pytest.raises(OptionError, match="must look like _http"):
        full_type(written)


def test_a_subtype_is_queried_and_its_type_answers() -> None:
    assert browsed_type("_printer._sub._http._tcp") == (
        "_printer._sub._http._tcp.local.",
        "_http._tcp.local.",
    )
    assert browsed_type("_http._tcp") == ("_http._tcp.local.",) * 2
    for wrong in ("._sub._http._tcp", "_a._b._sub._http._tcp", "_a._sub.http"):
        with pytest.raises(OptionError, match="must look like"):
            browsed_type(wrong)


@pytest.mark.parametrize(
    "kind", ["_ibisip_http._tcp", "_examplenas-looksgood_http._tcp", "_HTTP._tcp", "_0a._udp"]
)
def test_nonconforming_device_types_can_be_browsed(kind: str) -> None:
    assert browsed_type(kind) == (f"{kind}.local.",) * 2
    assert browsed_type(f"printer._sub.{kind}")[0] == f"printer._sub.{kind}.local."


def test_a_service_may_have_long_flags_and_keys_of_any_characters() -> None:
    properties = {"f" * 255: b"", "größe": b"2", "k": bytes(253)}
    assert Service("a", "_ibisip_http._tcp", 1, properties=properties).properties == properties


def test_instance_names_may_hold_dots_and_any_characters() -> None:
    assert short_name("Küche. Süd._http._tcp.local.", "_HTTP._tcp.local.") == "Küche. Süd"


@pytest.mark.parametrize(
    ("name", "port", "properties"),
    [
        ("", 1, {}),
        ("x" * 64, 1, {}),
        ("a\nb", 1, {}),
        ("a", 65536, {}),
        ("a", 1, {"k": bytes(254)}),
        ("a", 1, {"a=b": b""}),
        ("a", 1, {"": b"x"}),
        ("a", 1, {"f" * 256: b""}),
        ("a", 1, {f"{number:03}": bytes(251) for number in range(32)}),
    ],
)
def test_a_service_that_dns_sd_cannot_carry_is_refused(
    name: str, port: int, properties: dict[str, bytes]
) -> None:
    with pytest.raises(OptionError):
        Service(name, "_http._tcp", port, properties=properties)
