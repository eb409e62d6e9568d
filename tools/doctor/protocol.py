"""The protocol between two doctors: JSON requests over REQ and REP.

::

    {"do": "hello", "nonce": HEX}          -> {"nonce": HEX, "time": SECONDS, "proof": HEX or "", "door": PORT,
                                               "links": [MAC, ...], "networks": ["ADDRESS/PREFIX", ...]}
    {"do": "listen", "uuids": [HEX, ...]}  -> {}          count beacons with these uuids from now on
    {"do": "heard", "uuids": [HEX, ...]}   -> {"heard": [N, ...]}
    {"do": "send", "uuids": {MODE: HEX, ...}, "count": N}  -> {"sent": {MODE: N, ...}}    after they were sent
    {"do": "echoed", "series": HEX}        -> {"arrived": N}
    {"do": "join", "address": ADDRESS, "groups": [N, N, N]}  -> {"wireless": BOOL or null}    see `multicast`
    {"do": "multicast"}                    -> {}          after the datagrams were sent
    {"do": "leave"}                        -> {"arrived": N, "flooded": N or null}

The proof is an HMAC-SHA256 of the role and nonce, under the mesh's key for the purpose `doctor`; it is empty
without a secret. `door` is the port for the test connections of `connections.py`, and `series` names datagrams of
`echo.py`.
"""

import hmac
import json
from typing import Any, Final
from uuid import UUID

from covey.errors import ProtocolError

PORT: Final = 5669
"""TCP and UDP port where a doctor answers."""
MAGIC: Final = b"CVD\x01"
MAX_MESSAGE: Final = 8192
MAX_LIST: Final = 16
MAX_COUNT: Final = 20


def encode(message: dict[str, Any]) -> bytes:
    """Encode a request or reply."""
    return json.dumps(message).encode()


def decode(text: bytes) -> dict[str, Any]:
    """Decode a request or reply. Raises ProtocolError if it is not a JSON object."""
    try:
        message = json.loads(text)
    except ValueError, RecursionError:
        raise ProtocolError("doctor: the message is not JSON") from None
    if not isinstance(message, dict):
        raise ProtocolError("doctor: the message is not a JSON object")
    return message


def uuids_in(message: dict[str, Any]) -> list[UUID]:
    """Return the uuids in a message's `uuids` field, which is a list or a dict of them.

    Raises:
        ProtocolError: there are none, or too many.
    """
    found = message.get("uuids")
    if isinstance(found, dict):
        found = list(found.values())
    if not isinstance(found, list) or len(found) > MAX_LIST:
        raise ProtocolError("doctor: a short list of uuids is expected")
    try:
        return [UUID(text) for text in found]
    except ValueError, TypeError, AttributeError:
        raise ProtocolError("doctor: the message has an invalid uuid") from None


def proof(key: bytes | None, role: bytes, nonce: str) -> str:
    """Return the proof that we have the secret; empty without one."""
    return hmac.digest(key, role + nonce.encode(), "sha256").hex() if key else ""
