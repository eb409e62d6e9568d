"""A VPN between two hosts, whose devices the kernel reports as tunnels."""

from .host import Host

_CARRIER = "vethvpn"
"""With this name and a /31, the link below the tunnel carries no beacons."""
_ENDS = "10.255.0.0", "10.255.0.1"


def add_tunnel(name: str, addresses: dict[Host, str]) -> None:
    """Join two hosts by VXLAN, over a link of their own."""
    first, second = addresses
    first.shell(f"ip link add {_CARRIER} type veth peer name {_CARRIER} netns {second.holder.pid}")
    for (host, address), own, other in zip(addresses.items(), _ENDS, reversed(_ENDS), strict=True):
        host.shell(
            f"ip addr add {own}/31 dev {_CARRIER}\n"
            f"ip link set {_CARRIER} up\n"
            f"ip link add {name} up type vxlan id 1 remote {other} dstport 4789\n"
            f"ip addr add {address} dev {name}"
        )
