"""ZMTP 3.1 (RFC 37) and older versions, as sans-I/O cores."""

__all__: list[str] = []
