"""What the commands for services share: their options, and how answers are printed."""

import click

from covey.errors import CallFailed
from covey.mesh.services import DEFAULT_DRAIN

from .durations import TimeRange
from .output import data_fields, data_text

drain_option = click.option(
    "--drain",
    type=TimeRange(min=0),
    default=DEFAULT_DRAIN,
    show_default=True,
    metavar="SECONDS",
    help="How long running calls of a service may take to finish after Ctrl-C or SIGTERM.",
)
value_option = click.option(
    "--value",
    "encoding",
    flag_value="any",
    default=None,
    help="Send a value instead of bytes, as `covey pub` does: JSON if it is valid, else text.",
)


def _read_properties(
    _context: click.Context, _option: click.Parameter, given: tuple[str, ...]
) -> dict[str, str]:
    properties = {}
    for text in given:
        name, separator, value = text.partition("=")
        if not (name and separator and text.isprintable()):
            raise click.BadParameter(f"takes NAME=VALUE, such as trace=4bf9; got {text!r}")
        properties[name] = value
    return properties


property_option = click.option(
    "--property",
    "properties",
    multiple=True,
    metavar="NAME=VALUE",
    callback=_read_properties,
    help="Pass a text beside the request, which handlers read in `call.properties`; repeatable.",
)


def error_fields(error: Exception, reason: str) -> dict[str, str]:
    """Return a failure as JSON fields; `code` is there if the handler has given one."""
    fields = {"error": type(error).__name__, "reason": reason}
    if isinstance(error, CallFailed) and error.code:
        fields["code"] = error.code
    return fields


def answer_text(answer: object) -> str:
    """Return an answer as one readable line."""
    from covey.mesh.values.json_values import value_payload

    return data_text(value_payload(answer))


def answer_fields(answer: object) -> dict[str, object]:
    """Return an answer as JSON fields; numbers, lists and dicts are also in `value`."""
    import json

    from covey.mesh.values.json_values import value_payload

    payload = value_payload(answer)
    value = {} if isinstance(answer, bytes | str) else {"value": json.loads(payload)}
    return {**value, **data_fields(payload)}
