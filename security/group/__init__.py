"""Sealed multicast: every sender of a group has its own keys (`docs/internals/wire/sealed-multicast.md`)."""

MAGIC = b"CVG\x01"
"""Begins a key-exchange message (`messages.py`). Every protected node recognizes those, also without such a group."""


def group_of(message: bytes) -> bytes | None:
    """Return the group of a key-exchange message, or None for any other message."""
    start = len(MAGIC) + 2
    if not message.startswith(MAGIC) or len(message) < start:
        return None
    end = start + message[start - 1]
    return message[start:end] if end <= len(message) else None
