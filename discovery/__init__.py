"""Discovery: backends that report sightings of nodes, and the directory that stores them.

Three similar names occur here. An *announcement* is covey's datagram, and its `Advertisement` is the node's
description of itself in that datagram. The class `Announcement` is what a node hands to all its media: uuid, port and
key.

Terms:

- *medium*: a discovery backend.
- *on the link, off-link*: within reach of this node's broadcasts; beyond it. In `transports/`, a `Link` is one
  connection instead.
- *query, challenge, meet*: a datagram that asks a node to answer; one whose token it must echo; to get that proof of
  its presence.
- *referral*: a node that a seed or a registry has reported, and that must still be contacted.
- *filler*: a repeated announcement that only new nodes need.
"""
