"""Invalid arguments of a node raise errors that name the mistake."""

from collections.abc import Callable
from typing import Any, cast

import pytest

import covey
from covey.discovery.etcd import EtcdStore
from covey.errors import OptionError
from covey.mesh.config import encode_text, etcd_store, is_short_string

WRONG = cast("Any", b"bytes")


@pytest.mark.parametrize(
    "mistake",
    [
        lambda: covey.Node(WRONG),
        lambda: covey.Node(headers={WRONG: "kitchen"}),
        lambda: encode_text("topic", WRONG),
        lambda: is_short_string("group", WRONG),
    ],
)
def test_bytes_in_place_of_a_string_raise_type_error(mistake: Callable[[], object]) -> None:
    with pytest.raises(TypeError, match="takes a str, not bytes"):
        mistake()


def test_a_file_name_is_rejected_as_a_secret() -> None:
    with pytest.raises(OptionError, match=r"covey\.Secret\.load"):
        covey.Node(secret=cast("Any", "lab.secret"))


def test_etcd_is_given_as_endpoints_or_as_a_store() -> None:
    store = EtcdStore(("http://10.0.0.1:2379",))
    assert etcd_store("10.0.0.1") == etcd_store(["http://10.0.0.1:2379"]) == etcd_store(store) == store
    assert etcd_store(None) is None


async def test_invalid_publish_arguments_raise_clear_errors(loopback: str) -> None:
    async with covey.Node("a", mesh="lab", interface=loopback) as node:
        with pytest.raises(TypeError, match="topic: takes a str, not bytes"):
            await node.publish(WRONG, 1)
        with pytest.raises(TypeError, match="topic: takes a str, not NoneType"):
            await node.publish(cast("Any", None), b"")
        with pytest.raises(TypeError, match="pattern: takes a str, not bytes"):
            await node.get(WRONG)
        with pytest.raises(OptionError, match="keep"):
            await node.publish("t", 1, keep=-1)
        with pytest.raises(OptionError, match="msgpack or any"):
            await node.publish("t", b"", encoding=cast("Any", "yaml"))
        with pytest.raises(TypeError, match="not supported"):
            node.subscribe("t", type=cast("Any", "int"))


async def test_an_mqtt_filter_is_refused_unless_it_is_exact(loopback: str) -> None:
    async with covey.Node(mesh="lab", interface=loopback) as node:
        with pytest.raises(covey.OptionError, match=r"got 'home/#'\. Write 'home/\*\*'"):
            node.subscribe("home/#")
        with pytest.raises(covey.OptionError, match=r"Write 'home/\*/temp'"):
            await node.get("home/+/temp")
        async with node.subscribe("home/#", exact=True), node.subscribe("c++"):
            pass
