"""mDNS and DNS-SD (RFC 6762, RFC 6763): covey announces and finds services like Avahi and Apple's tools."""

from .browse import Browser, browse, service_types
from .service import Service, ServiceEvent, ServiceEventKind
from .source import MdnsCodec, MdnsSource, OpenText, SealedText
from .zone import AdvertisedService, advertise

Advertisement = AdvertisedService
"""The name of this class in the first release."""

__all__ = [
    "Advertisement",
    "AdvertisedService",
    "Browser",
    "MdnsCodec",
    "MdnsSource",
    "OpenText",
    "SealedText",
    "Service",
    "ServiceEvent",
    "ServiceEventKind",
    "advertise",
    "browse",
    "service_types",
]
