"""Service discovery for other programs' ports: offers with health checks, and the catalog of all offers in a mesh.

An offered port is a service (`wire.py`), a tag is a group, and a machine is a node with the header `X-COVEY-HOST`.
Offers are therefore subject to certificate permissions, and end with their node.

::

    offering   machine.py (its addresses) ──► offer.py (checks each) ──► services, with details; advertiser.py (mDNS)
    reading    catalog.py ──► choice.py (which address?) ◄── paths.py (does it answer?) ──► index.py
"""

# These defaults are defined here so that `Node.offer` can use them without importing the catalog's modules.
CHECK_INTERVAL = 1.0
"""Seconds between health checks."""
CHECK_TIMEOUT = 1.5
"""Seconds after which a health check fails. With this and `CHECK_INTERVAL`, a frozen server is reported within 2.5
s."""
