"""DNS-SD services and their events."""

import enum
import re
from collections.abc import Mapping

from msgspec import field

from covey.errors import OptionError
from covey.util.values import Value

MAX_INSTANCE_LENGTH = 63
"""Maximum length of an instance name in bytes (RFC 6763, section 4.1.1)."""
_SUBTYPE = "._sub."
_MAX_PROPERTY_SIZE = 255
"""Maximum size of one property in bytes: its key and, unless the value is empty, an equals sign and the value."""
_MAX_TXT_SIZE = 8000
"""Maximum total size of the properties, which must fit in one packet with the other records (RFC 6762, section 17)."""
_DOMAIN = "local."
_TYPE = re.compile(r"_(?=[A-Za-z0-9-]*[A-Za-z])[A-Za-z0-9](?:[A-Za-z0-9-]{0,13}[A-Za-z0-9])?\._(?:tcp|udp)")
"""Types that may be announced (RFC 6335, section 5.1)."""
_LENIENT_TYPE = re.compile(
    r"_(?!-|[^.]*--|[^.]*-\.)(?=[A-Za-z0-9_-]*[A-Za-z])[A-Za-z0-9_-]{1,62}\._(?:tcp|udp)", re.IGNORECASE
)
"""The looser syntax of the types that real devices announce."""


class Service(Value):
    """One instance of a service.

    Raises:
        OptionError: name, type, port or properties are not valid in DNS-SD.
    """

    name: str
    """A readable name of up to 63 bytes."""
    type: str
    """Such as `_http._tcp`; `advertise` accepts up to 15 characters, but some devices have longer types."""
    port: int
    host: str = ""
    """Host name with its domain, such as `box.local.`; empty to generate one."""
    addresses: tuple[str, ...] = ()
    """Numeric IPv4 and IPv6 addresses; `browse` reports a link-local IPv6 one only with its zone."""
    properties: Mapping[str, bytes] = field(default_factory=dict)

    def __post_init__(self) -> None:
        browsed_type(self.type)
        has_control_characters = any(character < " " for character in self.name)
        if not 0 < len(self.name.encode()) <= MAX_INSTANCE_LENGTH or has_control_characters:
            raise OptionError("name", f"must have 1 to {MAX_INSTANCE_LENGTH} bytes and no control characters")
        if not 0 <= self.port <= 65535:
            raise OptionError("port", "must be from 0 to 65535")
        total = 0
        for key, value in self.properties.items():
            size = len(key.encode()) + (len(value) + 1 if value else 0)
            if not key or "=" in key or size > _MAX_PROPERTY_SIZE:
                raise OptionError(
                    f"property {key[:40]!r}",
                    f"must have 1 to {_MAX_PROPERTY_SIZE} bytes with its value, and no '=' in its key; got {size}",
                )
            total += 1 + size
        if total > _MAX_TXT_SIZE:
            raise OptionError("properties", f"must have at most {_MAX_TXT_SIZE} bytes in total; got {total}")


class ServiceEventKind(enum.Enum):
    """What happened to a service."""

    FOUND = "found"
    CHANGED = "changed"
    LOST = "lost"
    """It said goodbye, or no longer answers."""


class ServiceEvent(Value):
    """A change to one service."""

    kind: ServiceEventKind
    service: Service
    """The service after the event; if lost, its last state."""


def full_type(service_type: str) -> str:
    """Return `_http._tcp.local.` for `_http._tcp`, `_http._tcp.` or itself.

    Raises:
        OptionError: it is not a service type.
    """
    short = service_type.removesuffix(".").removesuffix(".local")
    if not _TYPE.fullmatch(short):
        reason = f"{service_type!r} must look like _http._tcp, with 1 to 15 letters, digits and hyphens"
        raise OptionError("service type", reason)
    return f"{short}.{_DOMAIN}"


def browsed_type(service_type: str) -> tuple[str, str]:
    """Return the type to query, and the full type of the answers, which has no subtype.

    Raises:
        OptionError: it is not a service type.
    """
    subtype, mark, main = service_type.rpartition(_SUBTYPE)
    short = main.removesuffix(".").removesuffix(".local")
    if not _LENIENT_TYPE.fullmatch(short):
        raise OptionError("service type", f"{service_type!r} must look like _http._tcp")
    full = f"{short}.{_DOMAIN}"
    is_one_label = 0 < len(subtype.encode()) <= MAX_INSTANCE_LENGTH and "." not in subtype
    if mark and not is_one_label:
        raise OptionError("service type", f"{service_type!r} must look like _printer._sub._http._tcp")
    return f"{subtype}{mark}{full}", full


def short_type(full: str) -> str:
    """Return `_http._tcp` for `_http._tcp.local.`."""
    return full.removesuffix(f".{_DOMAIN}")


def short_name(instance: str, full: str) -> str:
    """Return `Living room` for `Living room._http._tcp.local.`."""
    return instance[: -len(full) - 1] if instance.lower().endswith(f".{full.lower()}") else instance
