"""Relaying: a hub splices the connections of two members that cannot reach each other."""
