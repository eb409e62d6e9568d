"""The encodings of HTTP bodies and MQTT payloads."""

from codecs import BOM_UTF8

import pytest

from covey.mesh.values.codec import Encoding, decode_value
from covey.mesh.values.json_values import to_json
from covey.mqtt.protocol.content_types import decode_content


@pytest.mark.parametrize("content_type", ["application/json", "application/x-www-form-urlencoded"])
def test_json_with_a_byte_order_mark_is_json(content_type):
    name, data = decode_content(content_type, BOM_UTF8 + b'{"on": true}')
    encoding = Encoding[name.upper()]
    assert decode_value(encoding, data) == decode_value(encoding, data, dict[str, bool]) == {"on": True}
    assert to_json(encoding, data) == b'{"on":true}'


def test_a_reader_of_bytes_gets_the_byte_order_mark():
    assert decode_value(Encoding.ANY, BOM_UTF8 + b"1", bytes) == BOM_UTF8 + b"1"
