"""The limits of a TLS handshake, against OpenSSL's own client."""

import asyncio
import ssl
from contextlib import suppress
from unittest.mock import Mock

import pytest

from covey.mqtt.tls import own_certificate
from covey.mqtt.tls_layer import TlsLayer

_HUGE_HELLO = bytes.fromhex("16 0303 0004 01 020000")


@pytest.fixture
def handshake(tmp_path):
    """Return a server that asks for a second ClientHello, its failures, and a function for the client's next flight."""
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(*own_certificate(str(tmp_path)))
    context.set_ecdh_curve("secp521r1")  # The client's first hello has a key for another curve.
    incoming, outgoing, failures = ssl.MemoryBIO(), ssl.MemoryBIO(), []
    client_context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    client_context.check_hostname, client_context.verify_mode = False, ssl.CERT_NONE
    client = client_context.wrap_bio(incoming, outgoing)
    server = TlsLayer(context, asyncio.Protocol(), failures.append)
    server.connection_made(Mock(write=incoming.write, is_closing=lambda: False))

    def next_flight():
        with suppress(ssl.SSLWantReadError):
            client.do_handshake()
        return outgoing.read()

    return server, failures, next_flight


def test_a_handshake_with_a_retry_succeeds_byte_by_byte(handshake):
    server, failures, next_flight = handshake
    for _ in range(3):
        assert not server.is_established
        for byte in next_flight():
            server.data_received(bytes((byte,)))
    assert (server.is_established, failures) == (True, [])


@pytest.mark.parametrize("place", ["first", "second", "with the first"])
def test_a_client_hello_that_announces_too_much_is_refused(handshake, place):
    server, failures, next_flight = handshake
    hello = b"" if place == "first" else next_flight()
    for part in [hello, _HUGE_HELLO] if place == "second" else [hello + _HUGE_HELLO]:
        server.data_received(part)
    assert failures == ["the TLS handshake is too large"]
