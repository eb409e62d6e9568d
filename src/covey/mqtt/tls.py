"""The certificate by which clients recognise a broker: the user's own, or one that is made here."""

from __future__ import annotations

import os
import socket
import ssl
from datetime import UTC, datetime, timedelta

from covey.errors import KeyFileError
from covey.security.key_file import write_key_file

_YEARS = 10


def server_context(certificate: str, key: str) -> ssl.SSLContext:
    """Return the TLS settings of a broker.

    Raises:
        KeyFileError: a file cannot be read, or they do not belong together.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    try:
        context.load_cert_chain(certificate, key)
    except (OSError, ssl.SSLError) as error:
        raise KeyFileError(certificate, getattr(error, "reason", None) or str(error)) from error
    return context


def own_certificate(folder: str) -> tuple[str, str]:
    """Return the files of this machine's certificate and its key, which are made on the first call.

    Raises:
        KeyFileError: they cannot be written.
    """
    certificate, key = (os.path.join(folder, name) for name in ("mqtt-certificate.pem", "mqtt-key.pem"))
    if not os.path.exists(certificate):
        try:
            os.makedirs(folder, mode=0o700, exist_ok=True)
        except OSError as error:
            raise KeyFileError(folder, (error.strerror or str(error)).lower()) from error
        made, secret = _make()
        write_key_file(key, secret, secret=True, overwrite=True)
        write_key_file(certificate, made, secret=False, overwrite=True)
    return certificate, key


def fingerprint(certificate: str) -> str:
    """Return the SHA-256 fingerprint of a certificate's file, as clients show it."""
    from cryptography import x509
    from cryptography.hazmat.primitives.hashes import SHA256

    with open(certificate, "rb") as file:
        return x509.load_pem_x509_certificate(file.read()).fingerprint(SHA256()).hex(":")


def _make() -> tuple[str, str]:
    """Return a new certificate for this machine's name, signed by itself, and its key."""
    from cryptography import x509
    from cryptography.hazmat.primitives import serialization
    from cryptography.hazmat.primitives.asymmetric import ec
    from cryptography.hazmat.primitives.hashes import SHA256
    from cryptography.x509.oid import NameOID

    key = ec.generate_private_key(ec.SECP256R1())
    host, now = socket.gethostname(), datetime.now(UTC)
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, host[:64])])
    names = x509.SubjectAlternativeName([x509.DNSName(one) for one in (host, f"{host}.local", "localhost")])
    made = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - timedelta(days=1))
        .not_valid_after(now + timedelta(days=365 * _YEARS))
        .add_extension(names, critical=False)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .sign(key, SHA256())
    )
    secret = key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    return made.public_bytes(serialization.Encoding.PEM).decode(), secret.decode()
