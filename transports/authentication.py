"""Authenticates the peer of a link by consulting the socket's authenticator."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, cast

from msgspec.structs import replace

from covey.endpoint import without_port
from covey.security.mechanism import AuthenticationReply, AuthenticationRequest, Authenticator, Security
from covey.util import timers
from covey.util.logs import get_logger

from .link import LinkSettings

Spawner = Callable[[Coroutine[Any, Any, None], str], asyncio.Task[None]]
"""Runs a coroutine as a named task, which is cancelled when its owner closes."""

_log = get_logger(__name__)


class HandlerPolicy:
    """Decides whether the peers of one socket need the consent of a ZAP handler.

    As in libzmq, it is needed while there is a handler, but for NULL only with a domain.
    Unlike in libzmq, a socket that has needed it once always does, so that a handler's end admits nobody.
    """

    def __init__(self) -> None:
        self._was_needed = False

    def is_needed(self, mechanism: str, *, has_domain: bool, enforces_domain: bool, is_bound: bool) -> bool:
        """Return whether a new connection needs consent.

        Args:
            mechanism: the connection's, such as CURVE.
            has_domain: whether the socket has a ZAP domain.
            enforces_domain: whether the domain alone decides, regardless of `is_bound`.
            is_bound: whether there is a handler.
        """
        needs_domain = mechanism == "NULL" or enforces_domain
        if needs_domain and not has_domain:
            return False
        self._was_needed |= is_bound or enforces_domain
        return self._was_needed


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
    if not isinstance(reply, Awaitable):
        on_verdict(_checked(reply, address))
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
            verdict = _checked(await reply, address)
    except TimeoutError:
        verdict = AuthenticationReply(500, "the authenticator did not answer")
    except Exception:
        verdict = _report_failure(address)
    on_verdict(verdict)


def _checked(reply: object, address: str) -> AuthenticationReply:
    """Return an authenticator's reply, or a refusal if it has returned something else."""
    if isinstance(reply, AuthenticationReply):
        return reply
    _log.error(
        "the authenticator returned a %s instead of an AuthenticationReply, so %s is refused; "
        "wrap a function that returns True, False or a user id in covey.Asking",
        type(reply).__name__,
        address,
    )
    return AuthenticationReply(500, "the authenticator failed")


def _report_failure(address: str) -> AuthenticationReply:
    _log.exception("the authenticator failed; %s is refused", address)
    return AuthenticationReply(500, "the authenticator failed")
