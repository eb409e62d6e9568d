"""Forwards to `covey.recording`, for programs that import the recorder from its former location."""
