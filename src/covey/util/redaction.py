"""Keeps passwords out of error messages and `repr`."""


def without_password(address: str) -> str:
    """Return a URL or `HOST:PORT` with `...` in place of any `USER:PASSWORD` before its host.

    The address may be invalid, so its password may contain any character, also `/` and `@`.
    """
    scheme, separator, rest = address.partition("://")
    if not separator or ":" in scheme:
        scheme = ""
        separator = ""
        rest = address
    credentials, _, host = rest.rpartition("@")
    user, colon, _ = credentials.partition(":")
    is_path = "/" in user
    return f"{scheme}{separator}...@{host}" if colon and not is_path else address


def name_of(value: object) -> str:
    """Return the name of a function, or else of a value's type. The `repr` of either may list passwords."""
    return str(getattr(value, "__name__", type(value).__name__))
