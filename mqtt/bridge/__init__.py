"""Connects the mesh to an existing MQTT broker, as a client of that broker (`docs/mqtt-bridge.md`).

The bridge (`bridge/bridge.py`) has a `Session` (`session.py`) for each connection to the external broker. In an outage,
the mesh's messages wait in `backlog.py`, and the broker's in its session under the name from `identifier.py`.
`stamps.py` dates the latter.
"""

from .address import BrokerAddress
from .bridge import Bridge
from .route import BridgeRoute

__all__ = ["Bridge", "BrokerAddress", "BridgeRoute"]
