"""A broker's retained messages and wills. `retention.py` has the object that owns the other parts."""
