"""Knows who is there, and waits for the members that an operation needs.

| module | responsibility |
| --- | --- |
| `tracker.py` | decides when a new node has found the others |
| `absent.py` | waits for the members that exist but are no peers, and names them |
| `needs.py` | what is known of such a member, by which an operation tells whether it needs that one |
| `prefixes.py`, `holdings.py` | the digests of what a member subscribes to, and of what it keeps |

The other modules are private to this package, which `lint-imports` checks. `table.py` has the absent members, and
`search.py`, `listed.py` and `provider_queries.py` ask about them. `informant.py` and `census_responder.py` answer other
nodes, and `deadlines.py` has the times of a new node.

Terms:

- *census*: a member's list of the nodes that it knows, from which a new node learns when it has found all.
- *roll call, stand-in*: a broadcast that asks which members block their event loops; the thread that answers it.
- *absent*: of a member, that it exists but is no peer: it is *listed*, *unreached*, *busy* or *lost*.
- *informant*: a member that describes an absent one to a new node.
- *last look*: a short program's search by mDNS before it ends, if beacons have shown it no other machine.
"""
