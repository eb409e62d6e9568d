"""Decides which value of a topic is current: kept and stored values, last words and deletions.

Plain messages need none of this. `current.py` has the rule that all readers share, and `ledger.py` applies it to a
subscription.
"""
