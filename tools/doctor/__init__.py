"""Diagnoses why two machines cannot see each other: probes collect facts, and judges turn them into findings."""
