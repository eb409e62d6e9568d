"""Builds the TLS settings of every client."""

import ssl


def verifying_context(*, cafile: str | None = None, cadata: str | None = None) -> ssl.SSLContext:
    """Return settings that check a server's name, and trust only the given authorities, or else the system's.

    Raises:
        OSError: the authorities cannot be read.
    """
    context = ssl.create_default_context(cafile=cafile, cadata=cadata)
    # Strict checks refuse certificates that lack certain extensions, such as those of plain `openssl` commands. Other
    # clients, such as mosquitto_pub and etcdctl, accept those.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    return context


def probing_context() -> ssl.SSLContext:
    """Return settings that accept any certificate, for a client that sends no secret and only checks a port."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context
