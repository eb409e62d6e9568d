"""Encodes requests and answers with the functions that topics use."""

from covey.errors import ServiceError
from covey.util.logs import get_logger

from ..config import content
from ..headers import MAX_FRAME_SIZE
from ..values.codec import EncodingName, encode_value

_log = get_logger(__name__)


def encode_content(value: object, encoding: EncodingName | None) -> tuple[int, bytes]:
    """Return a request or an answer as (encoding, data), as `Node.publish` would encode it.

    Raises:
        TypeError: the value cannot be encoded.
        OptionError: the encoding is unknown.
        MessageTooLarge: the peer would not accept it.
    """
    encoded = encode_value(value, encoding)
    data = encoded[1]
    if type(data) is bytes and len(data) <= MAX_FRAME_SIZE:
        return encoded
    return encoded[0], content(data)


def encode_answer(service: str, value: object) -> tuple[int, bytes]:
    """Return what a handler has returned or yielded as (encoding, data). Raises ServiceError if it cannot be sent."""
    try:
        return encode_content(value, None)
    except Exception as error:
        _log.warning("service %r returned an answer that cannot be sent: %s", service, error)
        raise ServiceError(str(error)) from error
