"""OS-specific advice for error messages."""

import sys
from typing import Final

HAS_LINUX_COMMANDS: Final = sys.platform == "linux"
"""Whether advice may suggest Linux commands such as `ip` and `sysctl`."""

_ACCESS: Final = {
    "darwin": (
        "macOS 15 and later let a program reach the local network only if you allow it; until then, it gets "
        "`No route to host`",
        "System Settings, Privacy & Security, Local Network: switch on the program from which you start covey, such as "
        "Terminal",
    ),
    "win32": (
        "Windows' firewall lets others reach Python only if you allow it; Windows asks when Python first listens",
        "Windows Security, Firewall & network protection, Allow an app through firewall: tick Python for your network",
    ),
}
NETWORK_ACCESS: Final[tuple[str, str] | None] = _ACCESS.get(sys.platform)
"""What the system may block until the user allows it, and where to allow it."""
