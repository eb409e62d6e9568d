"""Private helpers that every layer may use. Nothing here is part of the public API."""
