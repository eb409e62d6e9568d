"""Encodes and decodes the values of messages, requests and answers. `codec.py` is the entry point.

A pydantic model is sent by `model_dumps.py`, with `masks.py` for what its JSON hides, and read by `model_reader.py`.
`mixed.py` handles types in which pydantic's and msgspec's classes contain each other.
"""
