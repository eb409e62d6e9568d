"""Simulates discovery among thousands of nodes, using the real protocol code with virtual time and no I/O.

The network has loss, latency, receive buffers and listen backlogs. A TCP probe is refused, accepted or unanswered, as
by a real kernel.

*Full* nodes run the real announcer, peer table and failure detector, and all results are measured at them. In a mesh of
up to 45, all nodes are full. Larger meshes have 8 to 43 full nodes, unless the scenario sets their number.

The other nodes send real announcements and answer full nodes, but share one view of the mesh. Each runs a real failure
detector only for some seconds after a fault near it on the ring, so it raises no suspicions at rest. Their handshakes
with each other are modelled as a delay.

These are not modelled:

- CPU time, encryption, ARP and send buffers.
- Connections, and therefore topics, services, NAT and relays.
- The seed's own traffic and failures. In a routed network, it introduces all nodes at once and without loss.
"""
