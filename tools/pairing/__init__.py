"""Joining a mesh with a short code."""
