"""Runs the same random workloads on two versions of covey, and prints the figures that differ."""
