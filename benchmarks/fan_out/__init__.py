"""Measures one publisher with many subscribers; see `__main__`."""
