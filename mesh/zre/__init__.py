"""A sans-I/O implementation of ZRE, the protocol between mesh nodes (RFC 36)."""
