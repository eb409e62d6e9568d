"""Abstracts the differences between operating systems. Other code tests for features here, never for the OS name."""
