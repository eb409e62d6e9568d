"""Benchmarks covey against other implementations, in fresh processes and interleaved rounds."""
