"""covey's version, which the package metadata, the site and each node's announcements use."""

__version__ = "0.4.0"
