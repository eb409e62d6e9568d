"""The address of an external broker, and the bridge's credentials for it."""

from urllib.parse import unquote, urlsplit

from covey.errors import OptionError
from covey.util.logs import get_logger
from covey.util.redaction import without_password
from covey.util.values import Value

_log = get_logger(__name__)


class BrokerAddress(Value):
    """A broker's host and port, and the credentials for it."""

    _hidden_fields = frozenset({"password"})

    host: str
    port: int
    is_encrypted: bool = False
    user: str | None = None
    password: str | None = None

    @classmethod
    def read(cls, url: str, password: str | None) -> BrokerAddress:
        """Parse `mqtt://[USER@]HOST[:PORT]` or `mqtts://...`. A password in the URL takes precedence.

        Raises:
            OptionError: the URL is invalid.
        """
        try:
            parts = urlsplit(url if "://" in url else f"mqtt://{url}")
            port = parts.port
            host = parts.hostname or ""
            host.encode("idna")  # This raises now for a name that the resolver would refuse later.
            is_valid = bool(host) and parts.scheme in ("mqtt", "mqtts")
        except ValueError:
            is_valid = False
        if not is_valid:
            shown = without_password(url)
            raise OptionError("broker", f"must be mqtt://HOST[:PORT] or mqtts://USER@HOST; got {shown!r}")
        is_encrypted = parts.scheme == "mqtts"
        user = unquote(parts.username) if parts.username else None
        if parts.password:
            password = unquote(parts.password)
        if not password:
            password = None  # An empty password counts as none.
        elif not user:
            _log.warning(
                "the password is not used, as --broker has no user: %s://USER@%s", parts.scheme, host
            )
            password = None
        if parts.path not in ("", "/") or parts.query or parts.fragment:
            _log.warning("in --broker, anything after the host and port has no effect")
        default_port = 8883 if is_encrypted else 1883
        return cls(host, port or default_port, is_encrypted, user, password)

    def __str__(self) -> str:
        return f"{self.host}:{self.port}"
