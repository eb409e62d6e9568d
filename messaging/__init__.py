"""ZeroMQ's socket patterns. Each is imported on first use, because a node needs only four of them to start."""

# ruff: noqa: I001 - one import per module, not per name

from typing import TYPE_CHECKING

from covey.util.lazy_names import lazy_names

if TYPE_CHECKING:
    from .dealer_router import Dealer as Dealer, Router as Router
    from .dgram import Dgram as Dgram
    from .pair import Pair as Pair
    from .pubsub import Pub as Pub, XPub as XPub
    from .pushpull import Pull as Pull, Push as Push
    from .radio_dish import Dish as Dish, Radio as Radio
    from .reqrep import Rep as Rep, Req as Req
    from .single_frame import Channel as Channel, Client as Client, Gather as Gather
    from .single_frame import Peer as Peer, Scatter as Scatter, Server as Server
    from .stream import Stream as Stream
    from .subscriber import Sub as Sub, XSub as XSub
    from .socket import Socket as Socket
    from .proxy import ProxyStatistics as ProxyStatistics
    from covey.transports.zmtp.events import PeerProperties as PeerProperties
else:
    __getattr__, __dir__, __all__ = lazy_names(
        __name__,
        {
            ".dealer_router": "Dealer Router",
            ".dgram": "Dgram",
            ".pair": "Pair",
            ".pubsub": "Pub XPub",
            ".pushpull": "Pull Push",
            ".radio_dish": "Dish Radio",
            ".reqrep": "Rep Req",
            ".single_frame": "Channel Client Gather Peer Scatter Server",
            ".stream": "Stream",
            ".subscriber": "Sub XSub",
            ".socket": "Socket",
            ".proxy": "ProxyStatistics",
            "covey.transports.zmtp.events": "PeerProperties",
        },
    )
