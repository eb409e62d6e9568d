"""What Linux knows about IP beyond the list of interfaces. Other systems report nothing."""

from contextlib import suppress


def forwards_packets() -> bool:
    """Whether this machine routes between its networks. This reads a file."""
    with suppress(OSError), open("/proc/sys/net/ipv4/ip_forward", "rb") as setting:
        return setting.read(1) == b"1"
    return False


def filters_reverse_paths(interface: str) -> bool:
    """Whether IPv4 packets are dropped on an interface unless their answers would leave by it. This reads files."""
    modes = [b"0"]
    for scope in ("all", interface):
        with suppress(OSError), open(f"/proc/sys/net/ipv4/conf/{scope}/rp_filter", "rb") as setting:
            modes.append(setting.read(1))
    return max(modes) == b"1"  # The higher one counts, and 2 is the loose mode.
