"""Runs Avahi, the usual mDNS responder of Linux, on a host."""

from tests.discovery.counterparts import need

from .host import Host
from .program import Program

AVAHI = """
mkdir -p /run/dbus /run/avahi-daemon
dbus-daemon --system --fork --nopidfile >/run/dbus.log 2>&1
avahi-daemon --daemonize --no-drop-root --no-chroot --no-rlimits >/run/avahi.log 2>&1
"""


def start_avahi(host: Host) -> None:
    need("avahi")
    host.shell(AVAHI)


async def avahi_browse(host: Host, service_type: str) -> Program:
    """Print `=;eth0;IPv4;name;type;domain;host;address;port;"txt"` lines."""
    return await host.start(["stdbuf", "-oL", "avahi-browse", "--parsable", "--resolve", service_type])
