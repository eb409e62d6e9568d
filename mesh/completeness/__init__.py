"""Decides when a node has found all its peers, and helps new nodes to decide that. Start at `tracker.py`."""
