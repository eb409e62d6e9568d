"""Parses endpoints: the general form `scheme://address`, and `tcp://` addresses.

Parsing is strict and happens once: the result of `parse_tcp` needs no further checks, even for untrusted input. Where
libzmq accepts several spellings of an address, this module does, too, and returns the canonical one:

===================================  =========================================================================
input                                parsed as
===================================  =========================================================================
`127.1`, `127.0.0.010`, `0x7f.0.0.1`  IPv4 as `inet_aton` reads it: 127.0.0.1, 127.0.0.8 (octal), 127.0.0.1
`10.0.0.08`, `1.2.3.4.5`             refused: neither an IPv4 address nor a valid host name
`[::1]:5`, `::1:5`, `[FE80::1%eth0]`  IPv6 in its short form; a zone is kept
`Robot.local`                        a name; case is preserved, as it may be an interface name
`xn--bcher-kva.example`              a name; non-ASCII characters are refused, as in libzmq
port `05555`                         5555; non-ASCII digits, signs and spaces are refused
===================================  =========================================================================
"""

import re
from functools import lru_cache

from covey.errors import EndpointError
from covey.util.redaction import without_password
from covey.util.values import Value

_MAX_ENDPOINT_LENGTH = 1024
"""Maximum length of a `tcp://` endpoint: enough for two 253-character host names with ports."""
_MAX_NAME_LENGTH = 253
_MAX_LABEL_LENGTH = 63
"""Maximum length of a host name, and of each of its labels (RFC 1035)."""
_LABEL = re.compile(rf"[A-Za-z0-9_-]{{1,{_MAX_LABEL_LENGTH}}}")
_NUMBER = re.compile(r"0[xX][0-9a-fA-F]*|[0-9]+")
_ZONE = re.compile(r"[A-Za-z0-9_.-]+")
_ALIAS = re.compile(r"[A-Za-z][A-Za-z0-9_.-]*:[A-Za-z0-9_.-]+")
"""An interface's alias, such as `eth0:1`."""


def parse_number(text: str, highest: int) -> int | None:
    """Parse ASCII digits. Return None if there are other characters or the value exceeds `highest`.

    Unlike `int`, it is fast and raises no error for very long input.
    """
    if not (text.isascii() and text.isdigit()):
        return None
    digits = text.lstrip("0") or "0"
    if len(digits) > len(str(highest)):
        return None
    number = int(digits)
    return number if number <= highest else None


def split_endpoint(endpoint: str) -> tuple[str, str]:
    """Return (scheme, address) of `scheme://address`.

    Raises:
        EndpointError: the scheme or the address is missing.
        TypeError: the endpoint is not a str.
    """
    if not isinstance(endpoint, str):
        raise TypeError(f"an endpoint must be a str, not {type(endpoint).__name__}")
    scheme, separator, address = endpoint.partition("://")
    if not separator or not scheme:
        raise EndpointError(
            endpoint, "an endpoint must look like tcp://HOST:PORT, ipc://PATH or inproc://NAME"
        )
    if not address:
        raise EndpointError(endpoint, f"nothing after {scheme}://")
    return scheme, address


class TcpAddress(Value):
    """`[source;]host:port`. The host `*` means every interface, port 0 any free port."""

    host: str
    port: int
    source: TcpAddress | None = None

    @property
    def is_numeric(self) -> bool:
        """Whether the host is an IPv4 or IPv6 address, which needs no lookup."""
        return self._is_ipv6 or self.host.replace(".", "").isdigit()

    @property
    def _is_ipv6(self) -> bool:
        return self.host.count(":") > 1  # The alias of an interface has one colon.

    def __str__(self) -> str:
        """Return the address as written after `tcp://`."""
        host = f"[{self.host}]" if self._is_ipv6 else self.host
        return f"{host}:{self.port}"


def _parse_port(text: str, endpoint: str, *, wildcard: bool) -> int:
    port = 0 if text == "*" and wildcard else parse_number(text, 65535)
    if port is None:
        alternative = " or *" if wildcard else ""
        raise EndpointError(endpoint, f"{text!r} is not a port; use a number up to 65535{alternative}")
    if port == 0 and not wildcard:
        raise EndpointError(endpoint, "cannot connect to port 0")
    return port


def _parse_host_port(text: str, endpoint: str, *, wildcard: bool) -> TcpAddress:
    host, separator, port = text.rpartition(":")
    if not separator:
        raise EndpointError(endpoint, "the port is missing; write tcp://HOST:PORT")
    if host.startswith("[") and host.endswith("]"):
        host = host[1:-1]
    if not host:
        raise EndpointError(endpoint, "the host is missing; write tcp://HOST:PORT or tcp://*:PORT")
    if host == "*" and not wildcard:
        raise EndpointError(endpoint, "* is valid only for bind; connect needs a host")
    canonical: str | None
    if host == "*" or (wildcard and _ALIAS.fullmatch(host)):
        canonical = host
    elif ":" in host:
        canonical = _ipv6(host)
    else:
        canonical = _ipv4_or_name(host)
    if canonical is None:
        raise EndpointError(endpoint, f"{host!r} is not a host name or address")
    return TcpAddress(canonical, _parse_port(port, endpoint, wildcard=wildcard))


def _ipv6(host: str) -> str | None:
    """Return an IPv6 address as the kernel writes it, with its zone; None if `host` is not one."""
    from ipaddress import IPv6Address  # Few endpoints need it.

    bare, percent, zone = host.partition("%")
    if percent and not _ZONE.fullmatch(zone):
        return None
    try:
        address = IPv6Address(bare)
    except ValueError:
        return None
    mapped = address.ipv4_mapped
    return (f"::ffff:{mapped}" if mapped else str(address)) + percent + zone


def _ipv4_or_name(host: str) -> str | None:
    """Return an IPv4 address in dotted-decimal form, or a host name unchanged; None if `host` is neither."""
    labels = host.removesuffix(".").split(".")
    if all(map(_NUMBER.fullmatch, labels)):
        return None if host.endswith(".") else _ipv4(labels)
    if len(host) > _MAX_NAME_LENGTH + 1 or host.startswith("-") or not all(map(_LABEL.fullmatch, labels)):
        return None
    return host


def _ipv4(parts: list[str]) -> str | None:
    """Convert numbers to an IPv4 address like `inet_aton`: the last one fills the remaining bytes. None if invalid."""
    numbers = [_aton_number(part) for part in parts]
    last = numbers.pop()
    last_size = 4 - len(numbers)
    if last_size < 1 or max(numbers, default=0) > 255 or last >= 256**last_size:
        return None
    numbers.extend(last.to_bytes(last_size))
    return ".".join(map(str, numbers))


def _aton_number(text: str) -> int:
    """Parse a decimal, hexadecimal (0x) or octal (0) number. Invalid input yields an out-of-range value."""
    base = 10
    if text[1:2] in ("x", "X"):
        base = 16
    elif text.startswith("0"):
        base = 8
    try:
        return int(text, base)
    except ValueError:
        return 1 << 32


@lru_cache(maxsize=1024)
def parse_tcp(endpoint: str, *, for_bind: bool) -> TcpAddress:
    """Parse `tcp://host:port`, with `*` wildcards for bind and `source;host:port` for connect.

    Raises:
        EndpointError: the endpoint is invalid.
    """
    scheme, address = split_endpoint(endpoint)
    if scheme != "tcp":
        raise EndpointError(
            without_password(endpoint)[:_MAX_ENDPOINT_LENGTH], "it does not begin with tcp://"
        )
    if len(endpoint) > _MAX_ENDPOINT_LENGTH:
        raise EndpointError(
            f"{without_password(endpoint)[:40]}...", f"it has more than {_MAX_ENDPOINT_LENGTH} characters"
        )
    source_text, separator, target = address.rpartition(";")
    if separator and for_bind:
        raise EndpointError(endpoint, "a source address is valid only for connect")
    parsed = _parse_host_port(target, endpoint, wildcard=for_bind)
    if not separator:
        return parsed
    source = _parse_host_port(source_text, endpoint, wildcard=True)
    return TcpAddress(parsed.host, parsed.port, source)


def host_in(endpoint: str) -> str:
    """Return the host of a peer's endpoint, with the zone of a link-local address."""
    return endpoint.partition("://")[2].rpartition(":")[0].strip("[]")


def without_port(address: str) -> str:
    """Return the host of a tcp address; return other addresses (localhost:UID:GID:PID) unchanged."""
    if address.startswith("["):
        return address[1:].partition("]")[0]
    return address.partition(":")[0] if address.count(":") == 1 else address
