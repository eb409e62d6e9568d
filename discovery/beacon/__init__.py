"""Beacons: small UDP datagrams with which nodes on one LAN find each other (RFC 36).

Each name is imported on first use, because a node needs few of them at startup.
"""

# ruff: noqa: I001 - one import per module, not per name

from typing import TYPE_CHECKING

from covey.util.lazy_names import lazy_names

if TYPE_CHECKING:
    from .codec import Beacon as Beacon, BeaconCodec as BeaconCodec, OpenBeacons as OpenBeacons
    from .pace import BeaconSettings as BeaconSettings
    from .routes import Mode as Mode
    from .sealed import SealedBeacons as SealedBeacons
    from .service import BeaconService as BeaconService
    from .core import BeaconStatistics as BeaconStatistics
else:
    __getattr__, __dir__, __all__ = lazy_names(
        __name__,
        {
            ".codec": "Beacon BeaconCodec OpenBeacons",
            ".core": "BeaconStatistics",
            ".service": "BeaconService",
            ".pace": "BeaconSettings",
            ".routes": "Mode",
            ".sealed": "SealedBeacons",
        },
    )
