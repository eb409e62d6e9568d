"""A shell that keeps a set of namespaces alive, and sets them up on command."""

import os
from contextlib import suppress

from covey.tools.bench.multicast.segment import NamespaceError as LanError
from covey.tools.bench.multicast.segment import Shell

__all__ = ["Holder", "LanError"]


class Holder(Shell):
    """A shell in its own network, mount and UTS namespaces."""

    def __init__(self) -> None:
        super().__init__(["unshare", "--net", "--mount", "--propagation=unchanged", "--uts", "sh"])

    def processes(self) -> list[int]:
        """Return the processes in this network namespace, except the shell."""
        network = os.readlink(f"/proc/{self.pid}/ns/net")
        found = []
        for entry in os.listdir("/proc"):
            if entry.isdecimal() and int(entry) != self.pid:
                with suppress(OSError):
                    if os.readlink(f"/proc/{entry}/ns/net") == network:
                        found.append(int(entry))
        return found
