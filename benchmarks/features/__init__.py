"""Reads, varied bursts, short jobs, piped lines and history, each next to a counterpart; see `__main__`."""
