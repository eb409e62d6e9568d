"""How messages, answers and errors appear in HTTP responses. No I/O."""

from typing import Any

import msgspec

from covey.errors import CallFailed, CoveyError, original_text
from covey.mesh.topics.message import TopicMessage
from covey.mesh.values.codec import Encoding
from covey.mesh.values.json_values import to_json, value_payload

from ..protocol.content_types import detect_encoding


def kind_of(message: TopicMessage[Any]) -> str:
    """Return the kind of a message's payload: json, text or bytes."""
    if message.encoding in (Encoding.ANY, Encoding.JSON):
        return detect_encoding(message.data)
    kinds: dict[int, str] = {Encoding.TEXT: "text", Encoding.MSGPACK: "json"}
    return kinds.get(message.encoding, "bytes")


def kind_of_answer(answer: object) -> str:
    """Return the kind of an answer's payload: json, text or bytes."""
    if isinstance(answer, bytes):
        return "bytes"
    return "text" if isinstance(answer, str) else "json"


def _value_fields(encoding: int, data: bytes) -> dict[str, object]:
    """Return a value as a field of JSON; binary data is in `base64` instead of `value`."""
    value = to_json(encoding, data)
    return {"base64": data} if value is None else {"value": msgspec.Raw(value)}


def item_json(item: object) -> bytes:
    """Return an item of a call as one line of JSON."""
    encoding = Encoding.TEXT if isinstance(item, bytes | str) else Encoding.JSON
    return msgspec.json.encode(_value_fields(encoding, value_payload(item)))


def error_json(error: CoveyError) -> bytes:
    """Return an error that ends a stream as one line of JSON."""
    fields = {"error": type(error).__name__, "reason": original_text(error)}
    if isinstance(error, CallFailed) and error.code:
        fields["code"] = error.code
    return msgspec.json.encode(fields)


def message_json(message: TopicMessage[Any], missed: int) -> bytes:
    """Return a message as one line of JSON."""
    fields = _value_fields(message.encoding, message.data)
    fields |= {
        "topic": message.topic,
        "sender": message.sender.name,
        "sent": message.sent,
        "kept": message.kept,
    }
    if message.deleted:
        fields["deleted"] = True
    if properties := message.properties:
        fields["properties"] = properties
    if missed:
        fields["missed"] = missed
    return msgspec.json.encode(fields)
