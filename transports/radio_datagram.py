"""The datagram encoding of RADIO messages, shared by UDP and TIPC.

::

    0  length of the group's name, 0 to 255
    1  name
       body, up to the datagram's end

Spec: RFC 48, section "UDP transport".
"""

from covey.errors import ProtocolError

_LENGTHS = tuple(bytes((size,)) for size in range(256))


def encode_datagram(group: bytes, body: bytes) -> bytes:
    """Encode a message as a datagram. The group name must be at most 255 bytes long."""
    return _LENGTHS[len(group)] + group + body


def decode_datagram(datagram: bytes | memoryview) -> tuple[bytes, bytes]:
    """Return copies of the group name and the body.

    Raises:
        ProtocolError: the datagram is empty or ends within the name.
    """
    if not datagram or len(datagram) < 1 + datagram[0]:
        raise ProtocolError(f"a RADIO datagram of {len(datagram)} bytes ends inside the group name")
    end = 1 + datagram[0]
    return bytes(datagram[1:end]), bytes(datagram[end:])
