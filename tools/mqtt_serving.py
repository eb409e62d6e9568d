"""Chooses who may connect to a broker, and at which ports, as the mesh is protected."""

from __future__ import annotations

import asyncio
import logging
from typing import TYPE_CHECKING
from uuid import UUID

from covey.discovery.mdns import advertise
from covey.errors import CoveyError, OptionError
from covey.mesh.peer import Peer
from covey.mqtt.access import CertifiedGuests, Everybody, SecretPasswords
from covey.security.member_files import member_folder
from covey.security.secret import Secret

if TYPE_CHECKING:
    from covey.mesh.node import Node
    from covey.mqtt.access import Access
    from covey.mqtt.server import MqttServer
    from covey.security.trust.permissions import Permissions
    from covey.tools.options import MeshOptions

_log = logging.getLogger(__name__)
_TYPE = "_mqtt._tcp"
"""By which devices look for a broker (mDNS)."""
_NOBODY = UUID(int=0)


def access_of(node: Node, options: MeshOptions) -> Access:
    """Return who may connect to the broker of a node.

    Raises:
        OptionError: clients cannot be recognised in a mesh with pinned keys.
    """
    mode = options.trust.chosen_mode()
    if mode == "open":
        return Everybody()
    if mode == "pinned":
        raise OptionError("trust", "MQTT clients have no pinned keys; use a secret or an authority")
    secret = options.trust.choice(options.mesh) if mode == "secret" else None
    if isinstance(secret, Secret):
        return SecretPasswords(secret, node.mesh, _warn_of_former)

    def permissions_of(key: bytes) -> Permissions | None:
        certificate = node.certificate_of(Peer(_NOBODY, "", "", public_key=key))
        return None if certificate is None else certificate.permissions

    return CertifiedGuests(permissions_of)


async def listen(
    server: MqttServer,
    options: MeshOptions,
    *,
    port: int,
    tls_port: int,
    certificate: str | None = None,
    certificate_key: str | None = None,
    plain: bool = False,
    announce: bool | None = None,
) -> str:
    """Open the ports: plain TCP for all in an open mesh, and for this machine alone in a protected one.

    Args:
        server: the broker.
        options: of its node.
        port: for plain TCP.
        tls_port: for TLS.
        certificate: file of the certificate for TLS; None for this machine's own.
        certificate_key: file of its key, if that is another one.
        plain: whether other machines may use plain TCP in a protected mesh.
        announce: whether to announce the port of plain TCP by mDNS; None for in an open mesh that uses mDNS.

    Returns:
        A line that says where clients can connect.

    Raises:
        ResourceError: a port is in use.
        KeyFileError: the certificate cannot be read.
    """
    is_open = options.trust.chosen_mode() == "open"
    if is_open or plain:
        port = await server.listen(None, port)
        uses_mdns = not options.discover or "mdns" in options.discover
        if announce or (announce is None and is_open and uses_mdns):
            server.run(_announce(options, port), "mDNS announcement of the MQTT broker")
        return f"MQTT clients can connect to port {port}"
    from covey.mqtt.tls import fingerprint, own_certificate, server_context

    port = await server.listen("localhost", port)
    if certificate is None:
        certificate, certificate_key = own_certificate(member_folder(options.mesh))
    encryption = server_context(certificate, certificate_key or certificate)
    tls_port = await server.listen(None, tls_port, encryption)
    return (
        f"MQTT clients can connect to port {tls_port} by TLS, and from this machine to port {port}; "
        f"the certificate is {certificate}, with SHA-256 fingerprint {fingerprint(certificate)}"
    )


async def _announce(options: MeshOptions, port: int) -> None:
    """Announce the broker until cancelled."""
    try:
        async with advertise(options.name, _TYPE, port, interfaces=options.interfaces):
            await asyncio.Event().wait()
    except CoveyError as error:
        _log.info("devices do not find this MQTT broker by mDNS: %s", error)


def _warn_of_former(name: str) -> None:
    _log.warning("the MQTT client %r uses a password of the former secret; run `covey mqtt password`", name)
