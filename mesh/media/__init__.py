"""A node's discovery backends ("media" in the API)."""
