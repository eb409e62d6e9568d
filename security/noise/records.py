"""The record layer, which seals everything in one flush together (`docs/internals/wire/noise.md`, section "Records").

::

    record   length(2, network byte order) ciphertext(length, from the tag size to 65535)

The ciphertext's tag covers the content and, through the cipher's counter, the record's place in the sequence. A record
without content announces a new key for the records after it.

Consecutive records are sealed or opened into one buffer, so that a flush needs one write, and the frames of a read are
parsed from one contiguous buffer, as without encryption.
"""

from collections.abc import Iterator, Sequence
from struct import Struct

from covey.errors import ProtocolError, Tampered

from ..mechanism import BufferFactory, new_buffer
from .ciphers import MAX_RECORD_CONTENT, RECORDS_PER_KEY
from .handshakestate import CipherState

_LENGTH = Struct("!H")
_HEADER_SIZE = _LENGTH.size
_MAX_CONTIGUOUS_SIZE = 1000 * 1024
"""Larger flushes are sealed into one buffer per record, since most of the data must wait for the kernel anyway."""


class NoiseSealer:
    """Seals one direction of a connection with its cipher from the handshake."""

    def __init__(self, cipher: CipherState) -> None:
        self._cipher = cipher
        self._overhead = _HEADER_SIZE + cipher.tag_size
        self._last = cipher.nonce + RECORDS_PER_KEY - 1

    def seal(
        self, plaintext: Sequence[bytes], get_buffer: BufferFactory = new_buffer
    ) -> list[bytes | memoryview]:
        """Return buffers with records that contain the joined `plaintext`; none if it is empty.

        A flush of at most 1000 KiB is sealed in a scratch buffer, and returned as one `memoryview`. Raises
        ProtocolError once the connection's nonces are exhausted.
        """
        size = sum(map(len, plaintext))
        if size > _MAX_CONTIGUOUS_SIZE:
            return [*self._seal_separately(plaintext)]
        cipher = self._cipher
        overhead = self._overhead
        if 0 < size <= MAX_RECORD_CONTENT and cipher.nonce < self._last:  # Most flushes are one record.
            out = get_buffer(size + overhead)[: size + overhead]
            _LENGTH.pack_into(out, 0, size + overhead - _HEADER_SIZE)
            cipher.encrypt_into(b"".join(plaintext), out[_HEADER_SIZE:])
            return [out]
        max_records = size // MAX_RECORD_CONTENT + 1
        # Each record may follow an empty one that announces a new key.
        out = get_buffer(size + max_records * 2 * overhead)
        end = 0
        for piece in _contents(plaintext):
            if cipher.nonce >= self._last:
                out[end : end + overhead] = self._rekey()
                end += overhead
            begin = end
            end = end + len(piece) + overhead
            _LENGTH.pack_into(out, begin, end - begin - _HEADER_SIZE)
            cipher.encrypt_into(piece, out[begin + _HEADER_SIZE : end])
        return [out[:end]] if end else []

    def _seal_separately(self, plaintext: Sequence[bytes]) -> Iterator[bytes]:
        """Yield records in separate buffers."""
        for content in _contents(plaintext):
            if self._cipher.nonce >= self._last:
                yield self._rekey()
            sealed = self._cipher.encrypt(b"", content)
            yield _LENGTH.pack(len(sealed))
            yield sealed

    def retire_key(self) -> None:
        """Replace the key before the next record, because its lifetime has expired."""
        self._last = 0

    def _rekey(self) -> bytes:
        """Replace the key; return the record that announces this."""
        cipher = self._cipher
        record = _LENGTH.pack(cipher.tag_size) + cipher.encrypt(b"", b"")
        cipher.rekey()
        self._last = cipher.nonce + RECORDS_PER_KEY - 1
        return record


def _contents(buffers: Sequence[bytes]) -> Iterator[bytes | memoryview]:
    """Split the joined buffers into record payloads; a piece that fills a record alone is not copied."""
    pieces: list[memoryview] = []
    room = MAX_RECORD_CONTENT
    for buffer in buffers:
        view = memoryview(buffer)
        while len(view) >= room:
            pieces.append(view[:room])
            view = view[room:]
            yield pieces[0] if len(pieces) == 1 else b"".join(pieces)
            pieces.clear()
            room = MAX_RECORD_CONTENT
        if view:
            pieces.append(view)
            room -= len(view)
    if pieces:
        yield pieces[0] if len(pieces) == 1 else b"".join(pieces)


class NoiseOpener:
    """Decrypts one direction of a connection, buffering a partial record until the rest arrives."""

    def __init__(self, cipher: CipherState) -> None:
        self._cipher = cipher
        self._tag_size = cipher.tag_size
        self._end = cipher.nonce + RECORDS_PER_KEY
        self._partial = bytearray()
        """A partial record, at most 65,536 bytes."""

    def open(
        self,
        data: bytes | bytearray | memoryview,
        opened: list[memoryview],
        get_buffer: BufferFactory = new_buffer,
    ) -> None:
        """Decrypt the records that `data` completes, and append them to `opened` as one contiguous view.

        Raises ProtocolError if a record is too short, fails authentication, is out of order, or was sealed with a key
        that should have been replaced. The contents before it have been appended; the connection must be closed.
        """
        cipher = self._cipher
        view = memoryview(data)
        size = len(data)
        out = get_buffer(len(self._partial) + size)
        used = 0
        is_one_record = (
            not self._partial
            and size - _HEADER_SIZE >= self._tag_size
            and view[0] * 256 + view[1] == size - _HEADER_SIZE
        )
        try:
            records = (view[_HEADER_SIZE:],) if is_one_record else self._records(view)
            for sealed in records:
                if cipher.nonce >= self._end:
                    raise ProtocolError(f"NOISE: more than {RECORDS_PER_KEY} records under one key")
                end = used + len(sealed) - self._tag_size
                cipher.decrypt_into(sealed, out[used:end])
                if end == used:
                    cipher.rekey()
                    self._end = cipher.nonce + RECORDS_PER_KEY
                used = end
        finally:
            if used:
                opened.append(out[:used])

    def _records(self, view: memoryview) -> Iterator[memoryview]:
        """Yield the ciphertext of each record that `view` completes, then store the rest."""
        start = 0
        if self._partial:
            completed = self._complete(view)
            if completed is None:
                return
            start = completed
            partial = self._partial
            self._partial = bytearray()
            yield memoryview(partial)[_HEADER_SIZE:]
        size = len(view)
        while size - start >= _HEADER_SIZE:
            begin = start + _HEADER_SIZE
            end = begin + self._checked_length(_LENGTH.unpack_from(view, start)[0])
            if end > size:
                break
            yield view[begin:end]
            start = end
        self._partial += view[start:]

    def _complete(self, view: memoryview) -> int | None:
        """Extend the partial record. Return where it ends in `view`, or None if more data is needed."""
        partial = self._partial
        taken = 0
        if len(partial) < _HEADER_SIZE:
            partial += view[:1]
            taken = 1
            if len(partial) < _HEADER_SIZE:
                return None
        length = self._checked_length(_LENGTH.unpack_from(partial)[0])
        missing = _HEADER_SIZE + length - len(partial)
        end = taken + missing
        partial += view[taken:end]
        return end if end <= len(view) else None

    def _checked_length(self, length: int) -> int:
        if length < self._tag_size:
            raise Tampered(f"NOISE: a record of {length} bytes, shorter than its tag")
        return length
