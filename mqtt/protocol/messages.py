"""Published messages, and their packets for subscribers."""

import time
from typing import Final
from uuid import UUID

from .packets import EXPIRY, SUBSCRIPTION_ID, U16, encode_property, varint

IDENTIFIERS: Final = [U16.pack(number) for number in range(65536)]
"""Encoded packet identifiers."""
RETAIN: Final = 1
_QOS_BITS: Final = 6
DUPLICATE: Final = 8
"""PUBLISH flags (3.3.1)."""
SERVICE: Final = "\0"
"""The `Batch.sender` of an answer to a call. No session has this key."""
_BATCH_OVERHEAD = 600
_MESSAGE_OVERHEAD = 200
"""Memory overhead in bytes per batch, and per message including its entry in the in-flight table."""


class Batch:
    """Messages on one topic that were published together, and their shared attributes.

    Packets are encoded once for all subscribers with the same version and options.

    Args:
        topic: the topic of all messages.
        payloads: one or more payloads.
        qos: 0, 1 or 2.
        retain: whether the publisher wants the last one retained.
        properties: encoded MQTT 5 properties, which subscribers get unchanged.
        expires: monotonic time after which they are no longer delivered; 0 for never.
        sender: the key of the session that published them, or `SERVICE`; None for other sources.
        origin: for a message from the mesh, the uuid of its node and the time of publication.
        uid: identifies a QoS 2 message at all brokers; 0 for none.
        will_of: for a will, the tag of its client's session.

    Attributes:
        payload_size: total size of the payloads in bytes.
        references: number of queues that refer to the batch.
        serial: the batch's number in the broker's file; 0 until it is written.
        served: the tags of the shared subscriptions in which a member has received the messages.
    """

    __slots__ = (
        "_common_size",
        "_encoded",
        "_heads",
        "expires",
        "origin",
        "payload_size",
        "payloads",
        "properties",
        "qos",
        "references",
        "retain",
        "sender",
        "serial",
        "served",
        "topic",
        "uid",
        "will_of",
    )

    def __init__(
        self,
        topic: str,
        payloads: list[bytes],
        qos: int = 0,
        *,
        retain: bool = False,
        properties: bytes = b"",
        expires: float = 0.0,
        sender: str | None = None,
        origin: tuple[UUID, int] | None = None,
        uid: int = 0,
        will_of: str = "",
    ) -> None:
        self.topic = topic
        self.payloads = payloads
        self.qos = qos
        self.retain = retain
        self.properties = properties
        self.expires = expires
        self.sender = sender
        self.origin = origin
        self.uid = uid
        self.will_of = will_of
        self.references = 0
        self.serial = 0
        self.served: tuple[str, ...] = ()
        self._heads: dict[tuple[bool, int, tuple[int, ...], int], tuple[bytes, bytes]] = {}
        self._encoded: dict[tuple[bool, int, tuple[int, ...]], bytes] = {}
        size = len(payloads[0])
        is_even = len(payloads) == 1 or len(set(map(len, payloads))) == 1
        self._common_size = size if is_even else -1
        """The size of each payload; -1 if they differ."""
        self.payload_size = size * len(payloads) if is_even else sum(map(len, payloads))

    @property
    def memory(self) -> int:
        """Approximate memory usage of the batch, in bytes."""
        overhead = _BATCH_OVERHEAD + _MESSAGE_OVERHEAD * len(self.payloads)
        return overhead + text_size(self.topic) + len(self.properties) + self.payload_size

    @property
    def expires_in(self) -> float:
        """Seconds until the messages expire; 0 for never."""
        # An expired message keeps a tiny lifetime, because 0 would make it last forever.
        return max(0.001, self.expires - time.monotonic()) if self.expires else 0.0

    @property
    def ends(self) -> float | None:
        """`expires` as Unix time, which is still valid after a reboot; None for never."""
        return self.expires - time.monotonic() + time.time() if self.expires else None

    @ends.setter
    def ends(self, ends: float | None) -> None:
        self.expires = 0.0 if ends is None else ends - time.time() + time.monotonic()

    def has_expired(self) -> bool:
        """Whether it is too late to deliver the messages."""
        return bool(self.expires) and self.expires <= time.monotonic()

    def copy(self) -> Batch:
        """Return a copy to route again or to change. Its `references` and `served` start afresh."""
        return self.with_payloads(self.payloads)

    def with_payloads(self, payloads: list[bytes]) -> Batch:
        """Return a copy with different payloads."""
        return Batch(
            self.topic,
            payloads,
            self.qos,
            retain=self.retain,
            properties=self.properties,
            expires=self.expires,
            sender=self.sender,
            origin=self.origin,
            uid=self.uid,
            will_of=self.will_of,
        )

    def head(self, version: int, first: int, ids: tuple[int, ...], size: int) -> tuple[bytes, bytes]:
        """Return the parts of a packet before its identifier, and between the identifier and the payload.

        Args:
            version: the MQTT version.
            first: the first byte of the packet.
            ids: subscription identifiers.
            size: the payload size.
        """
        key = version == 5, first, ids, size  # MQTT 3.1 and 3.1.1 have the same PUBLISH.
        if key in self._heads:
            return self._heads[key]
        topic = self.topic.encode()
        middle = b""
        if version == 5:
            encoded_ids = [encode_property(SUBSCRIPTION_ID, identifier) for identifier in ids]
            middle = self.properties + b"".join(encoded_ids)
            if self.expires:
                middle += encode_property(EXPIRY, min(round(self.expires_in), 0xFFFFFFFF))
            middle = varint(len(middle)) + middle
        identifier_size = 2 if first & _QOS_BITS else 0
        length = 2 + len(topic) + identifier_size + len(middle) + size
        start = bytes((first, length)) if length < 128 else bytes((first,)) + varint(length)
        found = start + U16.pack(len(topic)) + topic, middle
        self._heads[key] = found
        return found

    def encoded(self, version: int, first: int, ids: tuple[int, ...]) -> bytes:
        """Return the packets for subscribers with QoS 0; see `head`."""
        key = version == 5, first, ids
        found = self._encoded.get(key)
        if found is None:
            if self._common_size >= 0:
                # Packets of equal size have the same head, so one join encodes them all.
                head = b"".join(self.head(version, first, ids, self._common_size))
                found = head + head.join(self.payloads)
            else:
                parts: list[bytes] = []
                for payload in self.payloads:
                    parts += (*self.head(version, first, ids, len(payload)), payload)
                found = b"".join(parts)
            self._encoded[key] = found
        return found

    def encoded_range(
        self, start: int, identifiers: list[int], version: int, first: int, ids: tuple[int, ...]
    ) -> bytes:
        """Return the packets of consecutive messages with QoS 1 or 2, one for each packet identifier."""
        parts: list[bytes] = []
        size = -1
        before = b""
        middle = b""
        payloads = self.payloads[start : start + len(identifiers)]
        for payload, identifier in zip(payloads, identifiers, strict=True):
            if len(payload) != size:
                size = len(payload)
                before, middle = self.head(version, first, ids, size)
            parts += (before, IDENTIFIERS[identifier], middle, payload)
        return b"".join(parts)

    def clear_cache(self) -> None:
        """Release the encoded packets, which are copies that `memory` does not count."""
        self._heads.clear()
        self._encoded.clear()


def deadline(seconds: float) -> float:
    """Return `Batch.expires` for a lifetime, where 0 means unlimited."""
    return time.monotonic() + seconds if seconds else 0.0


def text_size(text: str) -> int:
    """Return an upper bound on the memory used by a string's characters, in bytes."""
    # CPython stores all characters of a string at the width of its widest one, which is up to four bytes.
    return len(text) if text.isascii() else 4 * len(text)
