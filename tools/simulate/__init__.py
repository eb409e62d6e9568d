"""Simulates discovery among thousands of nodes, using the real protocol code with virtual time and no I/O."""
