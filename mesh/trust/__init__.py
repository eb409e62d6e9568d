"""Security modes, permissions in a protected mesh, and reports of refused access."""
