"""Records topics to MCAP files and reads them back.

`recorder.py` subscribes, `writer.py` writes in a thread, `chunks.py` encodes messages, and `mcap_file.py` keeps the
file readable at every moment. `recording.py` is the API for reading; `mcap_reader.py` parses one file, and `bag.py`
lists the files in a folder.
"""

# ruff: noqa: I001 - one import per module, not per name

from typing import TYPE_CHECKING

from covey.util.lazy_names import lazy_names

if TYPE_CHECKING:
    from .recording import Recorded as Recorded, Recording as Recording
else:
    __getattr__, __dir__, __all__ = lazy_names(
        __name__,
        {
            ".recording": "Recorded Recording",
        },
    )
