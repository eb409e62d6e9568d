"""Certificates, their errors, and the TLS layer against OpenSSL's client."""

import asyncio
import os
import socket
import ssl
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, suppress
from datetime import timedelta
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import serialization

from covey.errors import KeyFileError
from covey.mqtt.tls import client_context, fingerprint, own_certificate, server_context
from covey.mqtt.tls_layer import TlsLayer
from tests.waiting import until


@pytest.fixture(scope="module")
def files(tmp_path_factory):
    return own_certificate(str(tmp_path_factory.mktemp("tls")), ["kitchen.lan"])


class Echo(asyncio.Protocol):
    def connection_made(self, transport):
        self.data_received = transport.write


@asynccontextmanager
async def echo_server(files, **options):
    context, failures = await asyncio.to_thread(server_context, *files), []
    loop = asyncio.get_running_loop()
    server = await loop.create_server(
        lambda: TlsLayer(context, Echo(), failures.append, **options), "127.0.0.1", 0
    )
    try:
        yield server.sockets[0].getsockname()[1], failures
    finally:
        server.close()


@pytest.mark.parametrize("host", ["127.0.0.1", "localhost", "kitchen.lan"])
@pytest.mark.parametrize("cipher", ["", "ECDHE-RSA-AES128-GCM-SHA256"])
async def test_devices_connect_by_name_or_address_and_with_rsa(files, host, cipher):
    context, data = await asyncio.to_thread(client_context, files[0], None, None), os.urandom(1_000_000)
    context.verify_flags |= ssl.VERIFY_X509_STRICT
    if cipher:
        context.maximum_version = ssl.TLSVersion.TLSv1_2
        context.set_ciphers(cipher)
    async with echo_server(files) as (port, failures):
        reader, writer = await asyncio.open_connection("127.0.0.1", port, ssl=context, server_hostname=host)
        writer.write(data)
        assert await reader.readexactly(len(data)) == data
        writer.close()
        await writer.wait_closed()
    assert failures == []


@pytest.mark.parametrize(
    ("data", "cause"),
    [
        (b"\x10\x0c\0\x04MQTT\x04\x02\0\0\0\0", "failed: the client does not use TLS"),
        (b"\x16\x03\x01\0\x04\x01\x02\0\0", "is too large"),
        (b"\x16\x03\x01\0\x04\x01\0\x40\0" + b"\x16\x03\x01\0\x01\0" * 6000, "is too large"),
    ],
    ids=["plain", "announced", "sent"],
)
async def test_a_failed_handshake_is_reported_with_its_cause(files, data, cause):
    async with echo_server(files) as (port, failures):
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(data)
        with suppress(ConnectionError):
            await reader.read()
        writer.close()
        await until(lambda: failures)
    assert failures == [f"the TLS handshake {cause}"]


async def test_an_expired_certificate_is_reported_as_such(tmp_path, monkeypatch):
    monkeypatch.setattr("covey.mqtt.tls._VALIDITY", timedelta(hours=-1))
    expired = await asyncio.to_thread(own_certificate, str(tmp_path))

    def connect(port):
        with socket.create_connection(("127.0.0.1", port)) as connection:
            client_context(expired[0], None, None).wrap_socket(connection, server_hostname="localhost")

    async with echo_server(expired) as (port, failures):
        with pytest.raises(ssl.SSLCertVerificationError):
            await asyncio.to_thread(connect, port)
        await until(lambda: failures)
    assert "has expired; restart" in failures[0]


async def test_a_handshake_beyond_its_budget_is_aborted(files):
    async with echo_server(files, charge=lambda _: False) as (port, _):
        with pytest.raises(ConnectionError):
            await asyncio.open_connection(
                "127.0.0.1", port, ssl=await asyncio.to_thread(client_context, files[0], None, None)
            )


@pytest.mark.promise("tls")
def test_the_certificate_is_not_an_authority(files):
    certificate = x509.load_pem_x509_certificate(Path(files[0]).read_bytes())
    assert not certificate.extensions.get_extension_for_class(x509.BasicConstraints).value.ca


def test_an_unsuitable_certificate_is_kept_with_a_warning(files, caplog):
    before = Path(files[0]).read_bytes()
    own_certificate(os.path.dirname(files[0]), ["cellar.lan"])
    assert "is not valid for cellar.lan" in caplog.text
    assert Path(files[0]).read_bytes() == before


def test_servers_that_start_together_get_the_same_certificate(tmp_path):
    def start(_):
        certificate, key = own_certificate(str(tmp_path))
        server_context(certificate, key)
        return fingerprint(certificate)

    with ThreadPoolExecutor() as pool:
        assert len(set(pool.map(start, range(3)))) == 1


def test_errors_name_the_file_that_is_wrong(files, tmp_path):
    certificate, key = files
    other_key, missing, encrypted = (
        own_certificate(str(tmp_path))[1],
        str(tmp_path / "none"),
        tmp_path / "locked",
    )
    encrypted.write_bytes(
        serialization.load_pem_private_key(Path(key).read_bytes(), None).private_bytes(
            serialization.Encoding.PEM,
            serialization.PrivateFormat.PKCS8,
            serialization.BestAvailableEncryption(b"x"),
        )
    )
    for given, path, reason in [
        ((missing, key), missing, "no such file"),
        ((certificate, missing), missing, "no such file"),
        ((certificate, None), certificate, "--certificate-key"),
        ((key, certificate), key, "no certificate"),
        ((certificate, other_key), other_key, "does not belong"),
        ((certificate, str(encrypted)), str(encrypted), "is encrypted"),
    ]:
        with pytest.raises(KeyFileError, match=reason) as raised:
            server_context(*given)
        assert raised.value.path == path


@pytest.mark.parametrize("newline", ["\n    ", " ", "", "\\n", "\r\n"])
def test_a_pasted_certificate_is_accepted(files, tmp_path, newline):
    certificate, key = files
    pasted = tmp_path / "pasted.pem"
    pasted.write_bytes(("\ufeff  " + Path(certificate).read_text("ascii").replace("\n", newline)).encode())
    assert client_context(str(pasted), None, None).cert_store_stats()["x509"] == 1
    server_context(str(pasted), key)


def test_a_damaged_second_authority_is_reported(files, tmp_path):
    bundle = tmp_path / "bundle.pem"
    damaged = b"-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"
    bundle.write_bytes(Path(files[0]).read_bytes() + damaged)
    with pytest.raises(KeyFileError, match="damaged certificate"):
        client_context(str(bundle), None, None)
