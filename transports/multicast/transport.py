"""The schemes `epgm` and `pgm`: publishers send, subscribers receive; bind and connect are equivalent."""

from collections.abc import Callable
from contextlib import suppress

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

from .endpoint import InterfaceNotReady, parse_multicast, resolve_endpoint
from .pgm_receiver import PgmReceiverLink
from .pgm_sender import PgmSenderLink
from .settings import check_parity, sender_settings
from .waiting import WaitingLink


def open_sender(endpoint: str, options: StreamOptions, owner: LinkOwner) -> PgmSenderLink:
    """Return a started sender on `epgm://` or `pgm://`. Raises ResourceError if a system call fails."""
    link = PgmSenderLink(resolve_endpoint(endpoint, options.bindtodevice), options, owner)
    link.start()
    return link


def open_receiver(
    endpoint: str,
    options: StreamOptions,
    owner: LinkOwner,
    report: Callable[[Event], None] | None = None,
) -> PgmReceiverLink:
    """Return a started receiver on `epgm://` or `pgm://`; raises like `open_sender`."""
    link = PgmReceiverLink(resolve_endpoint(endpoint, options.bindtodevice), options, owner, report)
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
        """Return a started link, which waits if its interface is down or has no address yet.

        Raises:
            ResourceError: a socket cannot be opened, for example a raw socket for `pgm://` without privileges.
        """
        check_parity(options)
        is_sender = settings.connection.socket_type in _SENDERS

        def report(event: Event) -> None:
            link_report = _report(event)
            if link_report is not None and settings.report is not None:
                settings.report(endpoint, link_report)

        def open_link(owner: LinkOwner) -> GroupLink:
            if is_sender:
                return open_sender(endpoint, options, owner)
            return open_receiver(endpoint, options, owner, report)

        with suppress(InterfaceNotReady):
            return open_link(owner)
        if is_sender:  # Invalid options must raise their error now.
            sender_settings(
                options, is_ipv6=parse_multicast(endpoint).is_ipv6, raw=endpoint.startswith("pgm:")
            )
        link = WaitingLink(endpoint, owner, open_link)
        link.start()
        return link


def _report(event: Event) -> LinkReport | None:
    if isinstance(event, PgmLost):
        return LostReport(str(event.source), event.first, event.count)
    if isinstance(event, SourceJoined):
        return AppearedReport(str(event.source))
    if isinstance(event, SourceLeft):
        return VanishedReport(str(event.source), event.reason.value)
    return None
