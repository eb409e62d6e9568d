"""Recording topics into MCAP files, and reading these files.

`recorder.py` subscribes, `writer.py` writes in a thread, `chunks.py` encodes messages, and `mcap_file.py` keeps the
file valid at every moment. `recording.py` is what users read with; `mcap_reader.py` reads a file, and `bag.py` finds
those of a folder.
"""
