import base64
import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from covey.discovery.etcd.wire import (
    KeyValue,
    RecordChange,
    decode_lease,
    decode_object,
    decode_page,
    decode_ttl,
    decode_watch_message,
    end_of_prefix,
    range_request,
    watch_request,
)
from covey.errors import ProtocolError
from tests.properties import max_examples


def b64(text: bytes) -> str:
    return base64.b64encode(text).decode()


def test_the_prefix_end_follows_every_key_with_the_prefix() -> None:
    assert end_of_prefix(b"/covey/") == b"/covey0"


def test_requests_carry_base64_and_decimal_strings() -> None:
    request = range_request(b"a", b"b", 5, 7)
    assert (request["key"], request["range_end"], request["limit"], request["revision"]) == (
        "YQ==",
        "Yg==",
        "5",
        "7",
    )
    wish = watch_request(b"a", b"b", 8)["create_request"]
    assert isinstance(wish, dict)
    assert wish["start_revision"] == "8"


def test_a_page_is_read() -> None:
    page = decode_page(
        {"header": {"revision": "9"}, "kvs": [{"key": b64(b"k"), "value": b64(b"v")}], "more": True}
    )
    assert (page.entries, page.has_more, page.header.revision) == ((KeyValue(b"k", b"v"),), True, 9)
    assert decode_page({}).entries == ()


def test_watch_messages_are_read() -> None:
    events = [{"kv": {"key": b64(b"k"), "value": b64(b"v")}}, {"type": "DELETE", "kv": {"key": b64(b"k")}}]
    assert decode_watch_message({"result": {"events": events}}).changes == (
        RecordChange(b"k", b"v"),
        RecordChange(b"k", None),
    )
    assert decode_watch_message({"result": {"canceled": True, "compact_revision": "3"}}).compact_revision == 3
    refused = decode_watch_message({"error": {"message": "no leader"}})
    assert (refused.is_canceled, refused.reason) == (True, "no leader")


def test_leases_are_read() -> None:
    assert decode_lease({"ID": "123", "TTL": "5"}) == 123
    assert decode_ttl({"result": {"ID": "1", "TTL": "5"}}) == 5
    assert decode_ttl({"result": {"ID": "1"}}) == 0
    with pytest.raises(ProtocolError):
        decode_lease({})
    with pytest.raises(ProtocolError):
        decode_ttl({"error": "x"})


_JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.text(max_size=8),
    lambda inner: (
        st.lists(inner, max_size=3)
        | st.dictionaries(
            st.sampled_from(
                ["result", "events", "kv", "kvs", "key", "value", "header", "revision", "ID", "TTL"]
            ),
            inner,
            max_size=4,
        )
    ),
    max_leaves=12,
)


@pytest.mark.integration
@max_examples(300)
@given(_JSON | st.binary(max_size=64))
def test_malformed_answers_raise_only_protocol_errors(answer: object) -> None:
    text = answer if isinstance(answer, bytes) else json.dumps(answer).encode()
    for decode in (decode_page, decode_watch_message, decode_lease, decode_ttl):
        try:
            decode(decode_object(text))
        except ProtocolError:
            continue
