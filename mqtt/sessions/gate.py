"""The checks applied to everything that a client sends, over MQTT, WebSocket or HTTP, or as a will.

The gate in the other direction is `Guest.may_read`, which `ClientSession` and the HTTP API call for every message.
"""

from collections.abc import Callable
from typing import NoReturn

from covey.security.trust.permissions import UNRESTRICTED, Permissions

from ..protocol.filters import (
    ANSWER,
    BRIDGE_STATE,
    CALL,
    ERROR,
    INTERNAL,
    RESERVED,
    SERVE,
    STATUS,
    check_name,
)
from ..protocol.messages import Batch
from ..protocol.packets import (
    BAD_FILTER,
    BAD_PAYLOAD,
    BAD_TOPIC,
    NOT_AUTHORIZED,
    QUOTA,
    TOO_LARGE,
    PacketRefused,
)
from ..protocol.properties import MAX_PROPERTIES, fits_mesh, has_declared_format
from .access import Guest

MAX_SERVICE_NAME = 255
"""Maximum length of a service name in bytes, as in the mesh."""


class Gate:
    """Checks topic, size and permission. Each check raises `PacketRefused` with the reason code and a message.

    A client cannot do more than the broker's own node may, because the mesh would drop what the broker acknowledged.

    Args:
        max_size: the maximum payload size in bytes.
        report: called with the guest and the reason when a permission is missing.

    Attributes:
        own: the permissions of the broker's node.
    """

    def __init__(self, max_size: int, report: Callable[[Guest, str], None]) -> None:
        self.own: Permissions = UNRESTRICTED
        self._max_size = max_size
        self._report = report

    def check_message(self, guest: Guest, batch: Batch) -> None:
        """Check messages, calls (`$call/NAME/LABEL`) or answers (`$answer/LABEL`, `$error/LABEL`) from a client."""
        topic = batch.topic
        check_name(topic)
        # The total is known already, so the payloads are measured only if one of them could be too large.
        if batch.payload_size > self._max_size and max(map(len, batch.payloads)) > self._max_size:
            raise PacketRefused(TOO_LARGE, f"a message must have at most {self._max_size} bytes")
        if batch.properties and not fits_mesh(batch):
            raise PacketRefused(
                QUOTA, f"the properties of a message must have at most {MAX_PROPERTIES} bytes"
            )
        if batch.properties and not has_declared_format(batch):
            raise PacketRefused(
                BAD_PAYLOAD, "the payload is not UTF-8, although its format indicator says so"
            )
        if not topic.startswith(RESERVED):
            if guest.permissions is UNRESTRICTED and self.own is UNRESTRICTED:
                return
            is_allowed = guest.permissions.publish.allows(topic) and self.own.publish.allows(topic)
            if not is_allowed:
                self._deny(guest, f"publishing on {topic[:80]!r} is not permitted")
        elif topic.startswith(CALL):
            service = called_service(topic)
            if not 0 < len(service.encode()) <= MAX_SERVICE_NAME:
                raise PacketRefused(BAD_TOPIC, f"{topic[:80]!r} is not a call: $call/SERVICE/LABEL")
            is_allowed = guest.permissions.call.allows(service) and self.own.call.allows(service)
            if service.startswith(INTERNAL) or not is_allowed:
                self._deny(guest, f"calling {service[:80]!r} is not permitted")
        elif topic.startswith(BRIDGE_STATE):
            # mosquitto's bridges publish there by default, so the refusal is not reported as an offence.
            raise PacketRefused(
                NOT_AUTHORIZED, "the state of bridges is not published; set `notifications false`"
            )
        elif not topic.startswith((ANSWER, ERROR)):  # Only the client that was asked can answer a call.
            self._deny(guest, f"{topic[:80]!r} is reserved for the broker")

    def check_publication(self, guest: Guest, batch: Batch) -> None:
        """Check a message that cannot be a call or an answer: a will, or a PUT."""
        if batch.topic.startswith(RESERVED):
            self._deny(guest, f"{batch.topic[:80]!r} is reserved for the broker")
        self.check_message(guest, batch)

    def check_subscription(self, guest: Guest, name: str) -> None:
        """Check that a client may read some topic that matches a filter, or offer the service that it names."""
        if name.startswith(SERVE) and len(name.removesuffix("/+").encode()) > len(SERVE) + MAX_SERVICE_NAME:
            raise PacketRefused(
                BAD_FILTER, f"the name of a service must have at most {MAX_SERVICE_NAME} bytes"
            )
        # The broker itself publishes on these topics, so its node needs no permission for them.
        is_local = name.startswith((ANSWER, ERROR, STATUS))
        broker_may_subscribe = is_local or Guest("", self.own).may_subscribe(name)
        if not (broker_may_subscribe and guest.may_subscribe(name)):
            action = "offering" if name.startswith(SERVE) else "subscribing to"
            self._deny(guest, f"{action} {name[:80]!r} is not permitted")

    def _deny(self, guest: Guest, reason: str) -> NoReturn:
        self._report(guest, reason)
        raise PacketRefused(NOT_AUTHORIZED, reason)


def called_service(topic: str) -> str:
    """Return the NAME in `$call/NAME/LABEL`."""
    return topic.removeprefix(CALL).rpartition("/")[0]
