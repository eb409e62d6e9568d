"""TLS settings of the broker, the HTTP API and the bridge, and a machine's self-signed certificate."""

import asyncio
import os
import re
import socket
import ssl
from base64 import b64decode
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from tempfile import TemporaryDirectory
from typing import NoReturn

from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from covey.discovery.interfaces import routable_addresses
from covey.errors import KeyFileError, as_key_file_error
from covey.security.key_file import write_key_file
from covey.system.entries import make_folders
from covey.system.files import locked
from covey.system.interface_lookup import interface_addresses
from covey.system.interface_watch import InterfaceWatch
from covey.system.tls import verifying_context
from covey.util.logs import get_logger
from covey.util.unexpected import contained

CERTIFICATE_FILE = "mqtt-certificate.pem"
_log = get_logger(__name__)
_VALIDITY = timedelta(days=3650)
_RSA_BITS = 2048
"""The size of a generated key, which is RSA because many devices, such as those with Tasmota, support no other."""
_MAX_COMMON_NAME = 64
"""The longest common name that X.509 allows in a certificate."""
_MAX_FILE_SIZE = 1 << 20
_PEM_CERTIFICATE = re.compile(rb"-----BEGIN (?:X509 )?CERTIFICATE-----([^-]*)-----END")
_ESCAPED_NEWLINE = re.compile(rb"\\[nr]")


def server_context(certificate: str, key: str | None = None) -> ssl.SSLContext:
    """Return the TLS settings of a server. Without `key`, the key is in the certificate's file.

    Raises:
        KeyFileError: a file cannot be used. The error names that file.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.options |= ssl.OP_NO_RENEGOTIATION
    _load_identity(context, certificate, key)
    return context


def client_context(ca_file: str | None, certificate: str | None, key: str | None) -> ssl.SSLContext:
    """Return the TLS settings of a client.

    Args:
        ca_file: the only certificates to trust; None for the system's authorities.
        certificate: the client's certificate, in case the server asks for one.
        key: its key, unless that is in the same file.

    Raises:
        KeyFileError: a file cannot be used.
    """
    context = verifying_context() if ca_file is None else _trusting(ca_file)
    if certificate is not None:
        _load_identity(context, certificate, key)
    return context


def _trusting(ca_file: str) -> ssl.SSLContext:
    _read_certificate(ca_file)
    try:
        context = verifying_context(cadata=_certificates_in(ca_file))
    except ssl.SSLError:
        raise KeyFileError(ca_file, "contains a damaged certificate", "copy it again") from None
    with suppress(ssl.SSLError):  # If OpenSSL can read the file, it also takes the other kinds of entries.
        context.load_verify_locations(ca_file)
    return context


def own_certificate(folder: str, host_names: Sequence[str] = ()) -> tuple[str, str]:
    """Return the files of this machine's certificate and key, which the first call creates.

    An existing certificate is never replaced, because devices have pinned it. If it is unsuitable, a warning is logged.

    Args:
        folder: where the files are.
        host_names: additional names that clients use to reach this machine.

    Raises:
        KeyFileError: the files cannot be written, or the certificate cannot be read.
    """
    certificate = os.path.join(folder, CERTIFICATE_FILE)
    key = os.path.join(folder, "mqtt-key.pem")
    if not os.path.exists(certificate):
        with as_key_file_error(folder):
            make_folders(folder)
        with locked(folder):
            # A broker and an agent that start together must not each serve a certificate of their own.
            if not os.path.exists(certificate):
                _write_new_certificate(certificate, key, host_names)
    _warn_if_unsuitable(certificate, _read_certificate(certificate), [*host_names, *_addresses_for_clients()])
    return certificate, key


def _write_new_certificate(certificate: str, key: str, host_names: Sequence[str]) -> None:
    hosts = list(host_names)
    hosts += [interface.address for interface in interface_addresses() if not interface.is_link_local]
    public, private = _generate(hosts)
    # The certificate comes last, because its existence marks the pair as complete.
    write_key_file(key, private, secret=True, overwrite=True)
    write_key_file(certificate, public, secret=False, overwrite=True)


class AddressCheck:
    """Repeats the check of `own_certificate` for addresses that the machine gets later, as from DHCP.

    Args:
        path: the certificate's file. It is read only once, because the warning tells the user to delete it.
        pins: the interfaces on which the server listens; empty for all.
    """

    def __init__(self, path: str, pins: Sequence[str]) -> None:
        self._path = path
        self._pins = pins
        self._checked = set(_addresses_for_clients())
        self._certificate = _read_certificate(path)

    async def run(self) -> None:
        """Warn once about each new address that the certificate lacks, until cancelled."""
        changed = asyncio.Event()
        changed.set()
        async with InterfaceWatch(changed.set):
            while await changed.wait():
                changed.clear()
                with contained("the addresses of the certificate"):
                    if new := set(_addresses_for_clients(self._pins)) - self._checked:
                        self._checked |= new
                        _warn_if_unsuitable(self._path, self._certificate, sorted(new))


def _addresses_for_clients(pins: Sequence[str] = ()) -> list[str]:
    # IPv6 addresses change daily, and clients hardly ever use them to connect.
    return [address for address in routable_addresses(pins)[0] if ":" not in address]


def _warn_if_unsuitable(path: str, certificate: x509.Certificate, hosts: Sequence[str]) -> None:
    if flaw := _certificate_problem(certificate, hosts):
        _log.warning(
            "the certificate %s %s; delete it and restart to get a new one, and give that to the clients",
            path,
            flaw,
        )


def fingerprint(certificate: str) -> str:
    """Return the SHA-256 fingerprint of the first certificate in a file, as clients show it."""
    return _read_certificate(certificate).fingerprint(SHA256()).hex(":")


def _load_identity(context: ssl.SSLContext, certificate: str, key: str | None) -> None:
    """Load a certificate and its key. OpenSSL's errors do not say which file is wrong, so both are checked first."""
    _read_certificate(certificate)
    key_file = key or certificate
    if b"PRIVATE KEY-----" not in _read(key_file):
        advice = "" if key else "name the key's file with --certificate-key"
        raise KeyFileError(key_file, "contains no private key in PEM format", advice)

    def refuse_passphrase() -> NoReturn:
        raise KeyFileError(key_file, "the key is encrypted", "decrypt it with `openssl pkey`")

    try:
        with _for_openssl(certificate) as chain:
            context.load_cert_chain(chain, key_file, refuse_passphrase)
    except OSError as error:
        reason = getattr(error, "reason", None) or "INVALID_KEY"
        if "MISMATCH" in reason or reason == "NO_CERTIFICATE_ASSIGNED":
            raise KeyFileError(
                key_file, f"this key does not belong to the certificate {certificate}"
            ) from error
        advice = "if it was pasted, restore its line breaks and remove any indentation"
        raise KeyFileError(key_file, f"cannot be used: {reason.lower().replace('_', ' ')}", advice) from error


def _read(path: str) -> bytes:
    with as_key_file_error(path):
        if os.path.exists(path) and not os.path.isfile(path):
            raise KeyFileError(path, "not a regular file")
        with open(path, "rb") as file:
            return file.read(_MAX_FILE_SIZE)


def _certificates_in(path: str) -> str:
    """Return a file's certificates in strict PEM format. Pasting may indent, join or escape their lines."""
    strict = []
    for body in _PEM_CERTIFICATE.findall(_read(path)):
        with suppress(ValueError):  # Skip a block that is not valid Base64.
            strict.append(ssl.DER_cert_to_PEM_cert(b64decode(_ESCAPED_NEWLINE.sub(b"", body))))
    return "".join(strict)


@contextmanager
def _for_openssl(certificate: str) -> Iterator[str]:
    """Yield a certificate's file, or a strict copy of its certificates if they were pasted."""
    strict = _certificates_in(certificate).encode()
    if set(strict.splitlines()) <= set(_read(certificate).splitlines()):
        yield certificate
        return
    with TemporaryDirectory() as folder:
        copy = os.path.join(folder, CERTIFICATE_FILE)
        with open(copy, "wb") as file:
            file.write(strict)
        yield copy


def _read_certificate(path: str) -> x509.Certificate:
    content = _certificates_in(path).encode()
    try:
        return x509.load_pem_x509_certificate(content)
    except ValueError:
        raise KeyFileError(path, "contains no certificate in PEM format") from None


def _certificate_problem(certificate: x509.Certificate, hosts: Sequence[str]) -> str:
    """Return why some clients will refuse a certificate; empty if there is no reason."""
    if certificate.not_valid_after_utc < datetime.now(UTC):
        return "has expired"
    names: list[x509.GeneralName] = []
    for extension in certificate.extensions:
        if isinstance(extension.value, x509.BasicConstraints) and extension.value.ca:
            return "is marked as a certificate authority, so whoever trusts it trusts its key for every site"
        if isinstance(extension.value, x509.SubjectAlternativeName):
            names = list(extension.value)
    missing = [host for host in hosts if not set(_subject_names([host])) <= set(names)]
    return f"is not valid for {', '.join(missing)}" if missing else ""


def _subject_names(hosts: Sequence[str]) -> list[x509.GeneralName]:
    names: list[x509.GeneralName] = []
    for host in dict.fromkeys(hosts):
        try:
            names.append(x509.IPAddress(ip_address(host)))
        except ValueError:
            with suppress(ValueError):  # A machine's name need not be a valid DNS name.
                names.append(x509.DNSName(host.encode("idna").decode()))
    return names


def _generate(hosts: Sequence[str]) -> tuple[str, str]:
    """Return a new self-signed certificate for this machine, and its key."""
    key = rsa.generate_private_key(public_exponent=65537, key_size=_RSA_BITS)
    host = socket.gethostname()
    now = datetime.now(UTC)
    common_name = host.encode()[:_MAX_COMMON_NAME].decode(errors="ignore")
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, common_name)])
    names = _subject_names([host, f"{host.partition('.')[0]}.local", "localhost", "127.0.0.1", "::1", *hosts])
    certificate = (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(subject)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - timedelta(days=1))
        .not_valid_after(now + _VALIDITY)
        .add_extension(x509.SubjectAlternativeName(names), critical=False)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]), critical=False)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(key.public_key()), critical=False)
        .sign(key, SHA256())
    )
    private = key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    return certificate.public_bytes(serialization.Encoding.PEM).decode(), private.decode()
