"""Decompression of chunks, messages and files. The package mcap brings the libraries for it."""

from __future__ import annotations

from collections.abc import Callable
from io import BufferedReader
from typing import Any, BinaryIO, cast

LARGEST = 1 << 30
"""Maximum number of bytes of a chunk or of a message."""
ZSTD_MAGIC = b"\x28\xb5\x2f\xfd"
"""How a file begins that is compressed as a whole."""


def _uncompressed(data: bytes, _size: int) -> bytes:
    return data


def _zstd(data: bytes, size: int) -> bytes:
    from zstandard import ZstdDecompressor

    with ZstdDecompressor().stream_reader(data, read_across_frames=True) as reader:
        return reader.read(size)


def _lz4(data: bytes, size: int) -> bytes:
    from lz4.frame import LZ4FrameDecompressor  # type: ignore[import-untyped]

    return cast("bytes", LZ4FrameDecompressor().decompress(data, max_length=size))


_WAYS: dict[str, Callable[[bytes, int], bytes]] = {"": _uncompressed, "zstd": _zstd, "lz4": _lz4}


def decompress(name: str, data: bytes, size: int) -> bytes:
    """Return `size` bytes; fewer if there are not so many.

    Args:
        name: of the compression, as in MCAP files.
        data: the compressed data, or its beginning.
        size: of the result. If `data` is not compressed, it is returned as it is.

    Raises:
        ValueError: the data is invalid, or its compression unknown.
    """
    if name not in _WAYS:
        raise ValueError(f"unknown compression {name!r}")
    if not data or not size:
        return data if not name else b""
    try:
        return _WAYS[name](data, size)
    except ImportError as error:
        raise ValueError(f"{name} needs the package {error.name}") from error
    except MemoryError:
        raise ValueError("there is not enough memory") from None
    except Exception as error:  # both libraries have types of their own
        raise ValueError(str(error)) from error


def decompress_message(data: bytes) -> bytes:
    """Return a message that was compressed with zstd by itself.

    Raises:
        ValueError: the data is invalid, or larger than `LARGEST`.
    """
    from zstandard import frame_content_size

    try:
        size = frame_content_size(data)
    except Exception as error:  # an error of the library
        raise ValueError(str(error)) from error
    if not 0 <= size <= LARGEST:
        raise ValueError(f"it does not say its size, or has more than {LARGEST >> 20} MiB")
    content = decompress("zstd", data, size)
    if len(content) < size:
        raise ValueError("it is not whole")
    return content


def decompressed(stream: BinaryIO) -> BinaryIO:
    """Return the content of a file that is compressed as a whole. It cannot seek, and raises errors of `zstandard`."""
    from zstandard import ZstdDecompressor

    reader = ZstdDecompressor().stream_reader(stream, read_across_frames=True)
    return BufferedReader(cast("Any", reader), 1 << 20)
