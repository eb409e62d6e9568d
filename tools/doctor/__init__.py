"""Diagnoses why two machines cannot see each other.

The `probe_*` modules collect facts, and the `diagnose_*` modules turn them into findings without doing any I/O. Each
finding belongs to one of these checks, whose names are stable:

- `interfaces`, `interface`: which are used; missing carrier or DHCP; loopback; overlapping subnets; switching loops.
- `address`, `netmask`, `arp`: duplicate IP or MAC addresses; mismatched netmasks; disabled ARP.
- `route`, `multicast route`: packets to neighbours that leave by the wrong interface, or cannot be sent.
- `firewall`, `queue`: nftables and iptables rules, a full conntrack table, and `tc` qdiscs and filters.
- `port`, `names`, `clock`, `tipc`: the beacon port, name resolution, clock skew, and TIPC bearers.
- `beacon`, `broadcast`, `multicast`, `igmp`: beacons in each direction and mode; IGMP snooping without a querier.
- `neighbours`: the nodes that are heard, in this mesh or in others.
- `tcp`, `udp`, `loss`, `mtu`, `path`: reachability, round-trip time, packet loss and path MTU.
- `handshake`, `mesh`, `secret`, `certificate`: whether the other doctor answers, and whether both hosts are members.
- `seed`, `etcd`: whether each server answers and accepts registrations.
- `topic multicast`, `flooding`: whether topics' multicast traffic arrives, and whether the switch floods it.
- `dns`: whether programs resolve the agent's names.
- `open files`, `neighbour table`, `receive buffer`: the limits that a large mesh reaches.
"""
