"""Authenticates the peer of a link by consulting the socket's authenticator."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, cast

from msgspec.structs import replace

from covey import timers
from covey.logs import get_logger
from covey.security.mechanism import AuthenticationReply, AuthenticationRequest, Authenticator, Security

from .link import LinkSettings

Spawner = Callable[[Coroutine[Any, Any, None], str], asyncio.Task[None]]
"""Runs a coroutine as a named task, which is cancelled when its owner closes."""

_log = get_logger(__name__)


def with_authenticator(security: Security, authenticator: Authenticator) -> Security:
    """Return a copy of `security` that uses `authenticator`."""
    import copy  # It takes long to import, and few sockets need it.

    changed = copy.copy(security)
    cast("Any", changed).authenticator = authenticator
    return changed


def authenticate_peer(
    settings: LinkSettings,
    request: AuthenticationRequest,
    address: str,
    spawn: Spawner,
    on_verdict: Callable[[AuthenticationReply], None],
) -> None:
    """Consult the socket's authenticator, and call `on_verdict` with the verdict, immediately or later.

    If the authenticator raises an error, the peer is refused with status 500; the socket continues to work.

    Args:
        settings: the link's settings, which supply the authenticator and the timeout.
        request: the credentials that the mechanism collected.
        address: the peer's address.
        spawn: runs an asynchronous authenticator.
        on_verdict: called with the verdict.
    """
    authenticator = settings.security.authenticator
    if authenticator is None:
        on_verdict(AuthenticationReply(500, "there is no authenticator"))
        return
    request = replace(
        request, domain=settings.zap_domain, address=without_port(address), identity=settings.routing_id
    )
    try:
        reply = authenticator(request)
    except Exception:
        on_verdict(_report_failure(address))
        return
    if isinstance(reply, AuthenticationReply):
        on_verdict(reply)
    else:
        timeout = settings.connection.handshake_timeout
        task = spawn(_await_verdict(reply, timeout, address, on_verdict), f"authenticate {address}")
        # Python would warn if the task were cancelled before its first step.
        if isinstance(reply, Coroutine):
            task.add_done_callback(lambda _: reply.close())


async def _await_verdict(
    reply: Awaitable[AuthenticationReply],
    timeout: float,
    address: str,
    on_verdict: Callable[[AuthenticationReply], None],
) -> None:
    """Wait for a verdict, bounded by the handshake timeout."""
    try:
        async with timers.timeout(timeout or None):
            verdict = await reply
    except TimeoutError:
        verdict = AuthenticationReply(500, "the authenticator did not answer")
    except Exception:
        verdict = _report_failure(address)
    on_verdict(verdict)


def _report_failure(address: str) -> AuthenticationReply:
    _log.exception("the authenticator failed; %s is refused", address)
    return AuthenticationReply(500, "the authenticator failed")


def without_port(address: str) -> str:
    """Return the host of a tcp address; return other addresses (localhost:UID:GID:PID) unchanged."""
    if address.startswith("["):
        return address[1:].partition("]")[0]
    return address.partition(":")[0] if address.count(":") == 1 else address
