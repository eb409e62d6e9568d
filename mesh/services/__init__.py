"""Services: functions of a node that other nodes can call (`docs/wire/services.md`)."""

DEFAULT_DRAIN = 5.0
"""Seconds for which running calls may finish once their service is withdrawn; half of what `docker stop` allows."""
