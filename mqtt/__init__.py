"""Lets a member of a mesh act as an MQTT broker."""
