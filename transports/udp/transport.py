"""The scheme `udp`: RADIO connects, DISH and DGRAM bind."""

from covey.errors import EndpointError
from covey.transports.link import LinkOwner, LinkSettings
from covey.transports.transport import GroupLink, StreamOptions

from .address import parse_udp
from .links import UdpDgramLink, UdpDishLink, UdpRadioLink

_TYPE_BINDS = {"RADIO": False, "DISH": True, "DGRAM": True}  # whether the type binds


class UdpTransport:
    """Implements `GroupTransport`."""

    def check(self, endpoint: str, socket_type: str, *, for_bind: bool) -> str:
        """Return the endpoint in canonical form.

        Raises:
            EndpointError: it is malformed, or not valid for this socket type.
        """
        if socket_type not in _TYPE_BINDS:
            raise EndpointError(endpoint, f"udp:// is for RADIO, DISH and DGRAM, not for {socket_type}")
        if _TYPE_BINDS[socket_type] is not for_bind:
            verb = "binds to" if for_bind is False else "connects to"
            raise EndpointError(endpoint, f"a {socket_type} {verb} udp://, never the reverse")
        return str(parse_udp(endpoint, for_bind=for_bind))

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
            EndpointError: no interface matches.
            ResourceError: a system call fails.
        """
        address = parse_udp(endpoint, for_bind=for_bind)
        link: UdpRadioLink | UdpDgramLink | UdpDishLink
        if not for_bind:
            link = UdpRadioLink(endpoint, address, options, owner)
        elif settings.connection.socket_type == "DGRAM":
            link = UdpDgramLink(endpoint, address, options, owner, settings.report)
        else:
            link = UdpDishLink(endpoint, address, options, owner, settings.report)
        link.start()
        return link
