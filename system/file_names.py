"""Derives file names from user-chosen strings, such as mesh names."""

import re
import sys
from typing import Final

IS_WINDOWS: Final = sys.platform == "win32"
_FORBIDDEN = r'[<>:"/\\|?*\x00-\x1f]'
_DEVICE = r"(?i)(con|prn|aux|nul|conin\$|conout\$|(com|lpt)[0-9¹²³])(\.|$)"
"""Names that mean a device on Windows, whatever their suffix."""


def file_name(text: str) -> str:
    """Turn a string into a file name, replacing characters that this OS forbids with `_`."""
    if not IS_WINDOWS:
        return text.replace("/", "_")
    name = re.sub(_FORBIDDEN, "_", text)
    if name.endswith((".", " ")):  # Windows strips these
        name = name[:-1] + "_"
    return f"_{name}" if re.match(_DEVICE, name) else name
