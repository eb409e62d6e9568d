"""Decompression of chunks, messages and files. The libraries are installed with the `mcap` package."""

from collections.abc import Callable
from io import BufferedReader
from typing import Any, BinaryIO, cast

MAX_RECORD_SIZE = 1 << 30
"""Maximum size of a chunk or message in bytes."""
ZSTD_MAGIC = b"\x28\xb5\x2f\xfd"
"""The first bytes of a file that is compressed as a whole."""


def _uncompressed(data: bytes, _size: int) -> bytes:
    return data


def _zstd(data: bytes, size: int) -> bytes:
    from zstandard import ZstdDecompressor

    with ZstdDecompressor().stream_reader(data, read_across_frames=True) as reader:
        return reader.read(size)


def _lz4(data: bytes, size: int) -> bytes:
    from lz4.frame import LZ4FrameDecompressor  # type: ignore[import-untyped]

    return cast("bytes", LZ4FrameDecompressor().decompress(data, max_length=size))


_DECOMPRESSORS: dict[str, Callable[[bytes, int], bytes]] = {"": _uncompressed, "zstd": _zstd, "lz4": _lz4}


def decompress(name: str, data: bytes, size: int) -> bytes:
    """Decompress `size` bytes, or fewer if the data is truncated.

    Args:
        name: the MCAP name of the compression algorithm.
        data: the compressed data, possibly truncated.
        size: the expected size. Uncompressed data is returned unchanged.

    Raises:
        ValueError: the data is invalid, or its compression unknown.
    """
    if name not in _DECOMPRESSORS:
        raise ValueError(f"unknown compression {name!r}")
    if not data or not size:
        return data if not name else b""
    try:
        return _DECOMPRESSORS[name](data, size)
    except ImportError as error:
        raise ValueError(f"{name} needs the {error.name} package") from error
    except MemoryError:
        raise ValueError("out of memory") from None
    except Exception as error:  # Each library has its own exception types.
        raise ValueError(str(error)) from error


def decompress_message(data: bytes) -> bytes:
    """Decompress a message that was compressed individually with zstd.

    Raises:
        ValueError: the data is invalid, or larger than `MAX_RECORD_SIZE`.
    """
    from zstandard import frame_content_size

    try:
        size = frame_content_size(data)
    except Exception as error:  # zstandard has its own exception types.
        raise ValueError(str(error)) from error
    if not 0 <= size <= MAX_RECORD_SIZE:
        raise ValueError(f"its size is unknown, or exceeds {MAX_RECORD_SIZE >> 20} MiB")
    content = decompress("zstd", data, size)
    if len(content) < size:
        raise ValueError("it is truncated")
    return content


def decompressed(stream: BinaryIO) -> BinaryIO:
    """Return a stream that decompresses a whole file. It is not seekable, and raises `zstandard` errors."""
    from zstandard import ZstdDecompressor

    reader = ZstdDecompressor().stream_reader(stream, read_across_frames=True)
    return BufferedReader(cast("Any", reader), 1 << 20)
