"""Published messages, and their packets for subscribers."""

from __future__ import annotations

import time
from typing import Final
from uuid import UUID

from .packets import EXPIRY, SUBSCRIPTION_ID, U16, encode_property, varint

IDENTIFIERS: Final = [U16.pack(number) for number in range(65536)]
"""Packet identifiers, encoded."""
RETAIN: Final = 1
REPEATED: Final = 8
"""Flags of PUBLISH (3.3.1)."""


class Batch:
    """Messages of one topic that were published together, with what they have in common.

    Packets for subscribers are encoded once, and used for all subscribers with the same version and options.

    Args:
        topic: valid in MQTT.
        payloads: at least one.
        qos: 0, 1 or 2.
        retain: whether the publisher wants the last one retained.
        properties: encoded properties of MQTT 5 that subscribers get as they are.
        expires: monotonic time after which they are not delivered any more; 0 for never.
        sender: the identifier of the client that published them; None for messages of the mesh.
        origin: for a single message of the mesh, the uuid of its node and the time of publication.
    """

    __slots__ = (
        "_encoded",
        "_heads",
        "_size",
        "expires",
        "origin",
        "payload_size",
        "payloads",
        "properties",
        "qos",
        "retain",
        "sender",
        "topic",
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
    ) -> None:
        self.topic = topic
        self.payloads = payloads
        self.qos = qos
        self.retain = retain
        self.properties = properties
        self.expires = expires
        self.sender = sender
        self.origin = origin
        self._heads: dict[tuple[bool, int, tuple[int, ...], int], tuple[bytes, bytes]] = {}
        self._encoded: dict[tuple[bool, int, tuple[int, ...]], bytes] = {}
        sizes = set(map(len, payloads))
        self._size = sizes.pop() if len(sizes) == 1 else -1
        """The size of every message; -1 if they differ."""
        self.payload_size = self._size * len(payloads) if self._size >= 0 else sum(map(len, payloads))

    def with_payloads(self, payloads: list[bytes]) -> Batch:
        """Return other messages that have the same in common."""
        return Batch(
            self.topic,
            payloads,
            self.qos,
            retain=self.retain,
            properties=self.properties,
            expires=self.expires,
            sender=self.sender,
            origin=self.origin,
        )

    def head(self, version: int, first: int, ids: tuple[int, ...], size: int) -> tuple[bytes, bytes]:
        """Return what precedes the packet identifier, and what stands between it and the payload.

        Args:
            version: of MQTT.
            first: the first octet of the packet.
            ids: subscription identifiers.
            size: of the payload.
        """
        key = version == 5, first, ids, size
        if not self.expires and key in self._heads:
            return self._heads[key]
        topic, middle = self.topic.encode(), b""
        if version == 5:
            middle = self.properties + b"".join([encode_property(SUBSCRIPTION_ID, one) for one in ids])
            if self.expires:
                middle += encode_property(EXPIRY, max(0, round(self.expires - time.monotonic())))
            middle = varint(len(middle)) + middle
        has_identifier = 2 if first & 6 else 0
        length = 2 + len(topic) + has_identifier + len(middle) + size
        found = self._heads[key] = bytes((first,)) + varint(length) + U16.pack(len(topic)) + topic, middle
        return found

    def encoded(self, version: int, first: int, ids: tuple[int, ...]) -> bytes:
        """Return the packets for subscribers with QoS 0; see `head`."""
        key = version == 5, first, ids
        found = self._encoded.get(key)
        if found is None:
            if self._size >= 0:
                head = b"".join(self.head(version, first, ids, self._size))
                found = head + head.join(self.payloads)
            else:
                parts: list[bytes] = []
                for one in self.payloads:
                    parts += (*self.head(version, first, ids, len(one)), one)
                found = b"".join(parts)
            self._encoded[key] = found
        return found

    def one(
        self, at: int, version: int, first: int, ids: tuple[int, ...], identifier: int
    ) -> tuple[bytes, bytes, bytes, bytes]:
        """Return the packet of one message with QoS 1 or 2, in parts."""
        payload = self.payloads[at]
        before, middle = self.head(version, first, ids, len(payload))
        return before, IDENTIFIERS[identifier], middle, payload

    def has_expired(self) -> bool:
        """Whether it is too late to deliver the messages."""
        return 0 < self.expires <= time.monotonic()
