"""Lets a member of a mesh answer as an MQTT broker."""
