"""Forwards to `covey.recording.writer`."""

from covey.recording.writer import RecordingWriter

__all__ = ["RecordingWriter"]
