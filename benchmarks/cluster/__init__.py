"""Compares cluster membership in covey and Serf; see `python -m benchmarks.cluster --help`."""
