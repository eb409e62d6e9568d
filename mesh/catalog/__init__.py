"""Ports of other programs by name: offers with health checks, and the catalog of all offers in a mesh.

The catalog has no wire format of its own. An offered port is a service (`wire.py`), a tag is a group, and a machine is
a node with the header `X-COVEY-HOST`. So offers obey certificates, and end with their node.
"""
