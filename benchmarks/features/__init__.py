"""The CPU time of single features, each next to a counterpart; see `__main__`."""
