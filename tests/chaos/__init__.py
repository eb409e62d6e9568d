"""A seeded chaos test: members behind NAT are killed, stopped, cut off and moved while they talk.

`test_chaos.py` is the short run. Longer ones: `python -m tests.chaos --seconds 180 --seed 7`.
"""
