"""Forwards to `covey.recording.recorder`."""

from covey.recording.recorder import Recorder

__all__ = ["Recorder"]
