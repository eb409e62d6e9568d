"""Makes and checks the calls of a transfer, and names the machines at their ends."""

import re
from uuid import UUID

from covey.errors import ServiceError, TransferError
from covey.mesh.internal import all_properties_of
from covey.mesh.node import Node
from covey.mesh.peer import Peer
from covey.mesh.services.server import Call
from covey.mesh.services.stream_reader import AnswerStream

from . import wire


def open_stream(
    node: Node, service: str, peer: Peer | UUID, request: bytes = b"", *, timeout: float | None = None
) -> AnswerStream[bytes]:
    """Call a service of a transfer."""
    return node.stream(service, request, peer=peer, timeout=timeout, properties=wire.FROM_MEMBER, type=bytes)


def check_caller(call: Call) -> None:
    """Raise ServiceError unless a call comes from `open_stream`, and so not from a client of a broker."""
    if not wire.FROM_MEMBER.items() <= all_properties_of(call).items():
        raise ServiceError(
            "only `covey send` and its receivers may call this service", code="invalid-request"
        )


def request_of[T](call: Call, kind: type[T]) -> T:
    """Check the caller, and return its request. Raises ServiceError if either is invalid."""
    check_caller(call)
    try:
        return wire.decode(call.data, kind)
    except TransferError as error:
        raise ServiceError(error, code="invalid-request") from None


def machine_name(node: Node, peer: Peer) -> str:
    """Return the name of a peer's machine: that in its certificate, or else its own as `without_command` gives it."""
    certificate = node.certificate_of(peer)
    return without_command(peer.name) if certificate is None else certificate.name


def without_command(name: str) -> str:
    """Return the host in the default name of a command's node, or any other name as it is."""
    return re.sub(r"-(agent|receive|send)-\d+\Z", "", name)
