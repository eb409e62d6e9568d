"""The schemes `epgm` and `pgm`: publishers send, subscribers receive; bind and connect are equivalent."""

from __future__ import annotations

from collections.abc import Callable

from covey.errors import EndpointError
from covey.transports.link import (
    AppearedReport,
    LinkOwner,
    LinkReport,
    LinkSettings,
    LostReport,
    VanishedReport,
)
from covey.transports.pgm.events import Event, SourceJoined, SourceLeft
from covey.transports.pgm.events import LostPackets as PgmLost
from covey.transports.transport import GroupLink, StreamOptions

from .endpoint import parse_multicast, resolve_endpoint
from .pgm_receiver import PgmReceiverLink
from .pgm_sender import PgmSenderLink
from .settings import check_parity


def open_sender(endpoint: str, options: StreamOptions, owner: LinkOwner) -> PgmSenderLink:
    """Return a started sender on `epgm://` or `pgm://`. Raises ResourceError if a system call fails."""
    link = PgmSenderLink(resolve_endpoint(endpoint), options, owner)
    link.start()
    return link


def open_receiver(
    endpoint: str,
    options: StreamOptions,
    owner: LinkOwner,
    report: Callable[[Event], None] | None = None,
) -> PgmReceiverLink:
    """Return a started receiver on `epgm://` or `pgm://`; raises like `open_sender`."""
    link = PgmReceiverLink(resolve_endpoint(endpoint), options, owner, report)
    link.start()
    return link


_SENDERS = frozenset(("PUB", "XPUB", "RADIO"))
_RECEIVERS = frozenset(("SUB", "XSUB", "DISH"))


class PgmTransport:
    """Implements `GroupTransport`."""

    def check(self, endpoint: str, socket_type: str, *, for_bind: bool) -> str:
        """Return the endpoint in canonical form.

        Raises:
            EndpointError: it is malformed, or not valid for this socket type.
        """
        scheme = endpoint.partition("://")[0]
        if socket_type not in _SENDERS | _RECEIVERS:
            kinds = "PUB, XPUB, SUB, XSUB, RADIO and DISH"
            raise EndpointError(endpoint, f"{scheme}:// is for {kinds}, not for {socket_type}")
        return f"{scheme}://{parse_multicast(endpoint)}"

    def open(
        self,
        endpoint: str,
        settings: LinkSettings,
        options: StreamOptions,
        owner: LinkOwner,
        *,
        for_bind: bool,
    ) -> GroupLink:
        """Return a started link.

        Raises:
            ResourceError: a socket cannot be opened, for example a raw socket for `pgm://` without privileges.
        """
        check_parity(options)
        if settings.connection.socket_type in _SENDERS:
            return open_sender(endpoint, options, owner)

        def report(event: Event) -> None:
            link_report = _report(event)
            if link_report is not None and settings.report is not None:
                settings.report(endpoint, link_report)

        return open_receiver(endpoint, options, owner, report)


def _report(event: Event) -> LinkReport | None:
    if isinstance(event, PgmLost):
        return LostReport(str(event.source), event.first, event.count)
    if isinstance(event, SourceJoined):
        return AppearedReport(str(event.source))
    if isinstance(event, SourceLeft):
        return VanishedReport(str(event.source), event.reason.value)
    return None
