"""Measures what one node pays as its mesh grows, in the tests' simulator."""
