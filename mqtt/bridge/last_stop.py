"""The file in which a stopping bridge tells its next run how far it has forwarded the mesh's messages."""

import time
from pathlib import Path

import msgspec

from covey.errors import KeyFileError
from covey.security.key_file import write_key_file
from covey.system.own_folders import state_path
from covey.util.logs import get_logger
from covey.util.values import Value

from ..positions import Position

_log = get_logger(__name__)
_FOLDER = "bridge-stops"


class _Content(Value):
    stopped_at: float
    positions: list[Position]


def write_stop(name: str, positions: list[Position]) -> None:
    """Record that the bridge with this name stops now."""
    text = msgspec.json.encode(_Content(time.time(), positions)).decode()
    try:
        write_key_file(state_path(_FOLDER, name), text, secret=False, overwrite=True)
    except (OSError, KeyFileError) as error:
        _log.warning("a restarted bridge will miss what the mesh publishes meanwhile: %s", error)


def take_stop(name: str, stopped_after: float) -> list[Position]:
    """Return the positions of the last stop, unless that was before the Unix time `stopped_after`.

    The file is deleted, because a run that follows a crash would otherwise forward the same messages again.
    """
    try:
        path = Path(state_path(_FOLDER, name))
        data = path.read_bytes()
        path.unlink()
        content = msgspec.json.decode(data, type=_Content)
    except OSError, KeyFileError, ValueError:
        return []
    return content.positions if content.stopped_at >= stopped_after else []
