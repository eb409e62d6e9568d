"""Services: functions of a node that other nodes can call (`docs/internals/wire/services.md`)."""

from covey.util.draining import DEFAULT_DRAIN as DEFAULT_DRAIN
