"""Fuzz targets for all decoders and protocol cores. pytest runs them briefly, and `python -m tests.fuzz` for hours."""
