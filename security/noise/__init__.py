"""NOISE: covey's own mechanism, based on the Noise Protocol Framework (revision 34).

`docs/internals/wire/noise.md` specifies it.
"""
