"""The HTTP API, and MQTT over WebSocket. These need aiohttp."""
