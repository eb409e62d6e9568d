"""Records topics to MCAP files and reads them back.

`recorder.py` subscribes, `writer.py` writes in a thread, `chunks.py` encodes messages, and `mcap_file.py` keeps the
file readable at every moment. `recording.py` is the API for reading; `mcap_reader.py` parses one file, and `bag.py`
lists the files in a folder.
"""
