"""The parts of `covey members` and `covey remove`."""
