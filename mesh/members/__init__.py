"""The edge of membership. The rest of a node reaches `peers`, `zre`, `connections` and `completeness` only through it.

| module | serves |
| --- | --- |
| `interface.py` | `Members`, for topics, services, the catalog, trust and `Node` |
| `for_topics.py` | the methods of `Members` that only topics need |
| `shutdown.py` | a leaving node, which waits for both peers and topics |
| `reach.py` | the same, until the members that its messages are meant for have connected |
| `last_look.py` | the same, if it has published and met no other machine |

In the other direction, membership knows only the `Owner` of `connections/owner.py`, and the protocols of
`connections/topics.py`.
"""
