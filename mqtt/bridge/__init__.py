"""Connects the mesh to an existing MQTT broker, as a client of that broker (`docs/mqtt-bridge.md`)."""

from .address import BrokerAddress
from .bridge import Bridge
from .route import BridgeRoute

__all__ = ["Bridge", "BrokerAddress", "BridgeRoute"]
