"""`covey install`: the units that start the agent at boot, and the checks that precede their installation."""
