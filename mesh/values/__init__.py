"""Encodes and decodes the values of messages, requests and answers. `codec.py` is the entry point."""
