"""Maps the content type of an HTTP body or an MQTT payload to the encoding of a value."""

from codecs import BOM_UTF8
from encodings import normalize_encoding
from encodings.aliases import aliases

from covey.errors import InvalidValue
from covey.mesh.values.codec import EncodingName
from covey.mesh.values.json_values import compact_json

_FORM = "application/x-www-form-urlencoded"
"""The content type that `curl -d` declares, whatever it sends."""


def decode_content(content_type: str, body: bytes) -> tuple[EncodingName, bytes]:
    """Return the encoding that a content type stands for, and the data; text is converted to UTF-8.

    Raises:
        InvalidValue: the body is not what its content type says.
    """
    media_type, *parameters = (part.strip() for part in content_type.lower().split(";"))
    if media_type.endswith(("/json", "+json")):
        if compact_json(body) is None:
            raise InvalidValue("The body is not valid JSON.")
        return "json", body.removeprefix(BOM_UTF8)
    if media_type.startswith("text/"):
        try:
            return "text", body.decode(_charset_in(parameters)).encode()
        except ValueError, LookupError:
            raise InvalidValue("The body is not text in its charset, by default UTF-8.") from None
    if media_type == _FORM or "json" in media_type:
        # The reader decides, as for `covey pub` and for MQTT messages without a content type.
        return ("any", body)
    return "bytes", body


def detect_encoding(data: bytes) -> EncodingName:
    """Return "json" if data is valid JSON, else "text" if it is UTF-8, else "bytes". This creates no values."""
    if compact_json(data) is not None:
        return "json"
    try:
        data.decode()
    except UnicodeDecodeError:
        return "bytes"
    return "text"


def _charset_in(parameters: list[str]) -> str:
    """Return the charset's codec, by default UTF-8. Python's other codecs are excluded: some take quadratic time."""
    values = {}
    for parameter in parameters:
        key, _, value = parameter.partition("=")
        values[key.strip()] = value
    name = normalize_encoding(values.get("charset", ""))
    return name if name in aliases or name in aliases.values() else "utf-8"
