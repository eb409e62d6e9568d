"""What MQTT 5 tells of a message besides its payload, as properties of a message in the mesh, and the reverse. No I/O.

User properties keep their names. The others have the names in `_NAMES`, so programs can read and set them:
`publish("temp/kitchen", 21.5, properties={"content-type": "text/plain", "unit": "°C"})`.
"""

from __future__ import annotations

import base64
import time
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final

from covey.errors import OptionError
from covey.mesh.topics.properties import encode_properties

from .filters import check_topic
from .messages import Batch
from .packets import (
    CONTENT_TYPE,
    CORRELATION,
    FORMAT,
    OF_PUBLISH,
    RESPONSE_TOPIC,
    USER,
    PacketRefused,
    encode_property,
    read_properties,
    varint,
)

_NAMES: Final = {
    "content-type": CONTENT_TYPE,
    "response-topic": RESPONSE_TOPIC,
    "correlation-data": CORRELATION,
    "payload-format": FORMAT,
}
_EXPIRY: Final = "message-expiry"
"""Seconds after publication."""
_ENCODED: Final = "mqtt"
"""All properties in MQTT's encoding, as base64, where names stand twice or mean something else here."""
_OWN: Final = {*_NAMES, _EXPIRY, _ENCODED}
MAX_PROPERTIES: Final = 4096
"""Bytes of the properties of a message in the mesh."""


def fits_mesh(batch: Batch) -> bool:
    """Whether the mesh can carry the properties of messages."""
    if len(batch.properties) <= MAX_PROPERTIES // 4:  # No conversion makes them four times as long.
        return True
    try:
        encode_properties(to_mesh(batch))
    except OptionError:
        return False
    return True


def to_mesh(batch: Batch) -> dict[str, str] | None:
    """Return the properties of messages as texts by name; None if they have none."""
    if not (batch.properties or batch.expires):
        return None
    found = _read(batch.properties)
    users: list[tuple[str, str]] = found.pop(USER, [])
    texts = dict(users)
    if len(texts) < len(users) or texts.keys() & _OWN:
        texts = {name: value for name, value in users if name not in _OWN}
        texts[_ENCODED] = base64.b64encode(batch.properties).decode()
    for name, number in _NAMES.items():
        if number in found:
            value = found[number]
            texts[name] = base64.b64encode(value).decode() if isinstance(value, bytes) else str(value)
    if batch.expires:
        texts[_EXPIRY] = str(max(1, round(batch.expires - time.monotonic())))
    return texts


def from_mesh(texts: Mapping[str, str], sent: float) -> tuple[bytes, float]:
    """Return the encoded properties of a message, and its monotonic time of expiry; 0 for never.

    Those that are not valid in MQTT are left out.

    Args:
        texts: by name.
        sent: when it was published, seconds since 1970.
    """
    expires = 0.0
    if texts.get(_EXPIRY, "").isdecimal():
        expires = time.monotonic() + int(texts[_EXPIRY][:10]) - (time.time() - sent)
    if _ENCODED in texts:
        return _valid(lambda: base64.b64decode(texts[_ENCODED], validate=True)), expires
    parts = [_valid(partial(_encode, name, value)) for name, value in texts.items() if name != _EXPIRY]
    return b"".join(parts), expires


def _read(encoded: bytes) -> dict[int, Any]:
    return read_properties(varint(len(encoded)) + encoded, 0, OF_PUBLISH)[0]


def _valid(encode: Callable[[], bytes]) -> bytes:
    """Return encoded properties if they are valid, else none."""
    try:
        encoded = encode()
        found = _read(encoded)
        if RESPONSE_TOPIC in found:
            check_topic(found[RESPONSE_TOPIC])
    except (ValueError, PacketRefused):
        return b""
    return encoded


def _encode(name: str, value: str) -> bytes:
    number = _NAMES.get(name, USER)
    if number == USER:
        return encode_property(USER, (name, value))
    if number == CORRELATION:
        return encode_property(number, base64.b64decode(value, validate=True))
    return encode_property(number, int(value) if number == FORMAT else value)
