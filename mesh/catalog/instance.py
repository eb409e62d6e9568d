"""An entry of the catalog, and the rules for choosing among entries."""

from collections.abc import Iterable
from typing import Literal, TypeAlias
from uuid import UUID

from covey.errors import OptionError
from covey.util.values import Value

from ..config import as_tags
from ..headers import MAX_STRING

State: TypeAlias = Literal["up", "silent", "maintenance", "down", "hidden", "lost"]
"""The health of an instance, from best to worst."""


class Instance(Value):
    """An offered port, or a machine. `str(instance)` is `ADDRESS:PORT`, or the address of a machine."""

    name: str
    """The name under which the port is offered; empty for a machine."""
    machine: str
    """The machine's name as a DNS label: the host name for `covey agent` and `covey offer`, and otherwise the node's
    name. With an authority, it is the name in the certificate."""
    address: str
    """The IP address that programs on this machine should use."""
    port: int
    """The port number; 0 for a machine."""
    state: State
    """"up": its check passes. "silent": it was up, but its node is evasive. "maintenance": its agent has withdrawn it
    on purpose. "down": its check fails, or its address no longer answers. "hidden": this machine cannot reach it.
    "lost": its node vanished, or its program crashed, within the last 10 minutes."""
    tags: tuple[str, ...]
    """The port's own tags and those of its node and its machine's agent, sorted."""
    node: UUID
    """The offering node."""
    addresses: tuple[str, ...] = ()
    """All addresses of the instance that this machine can use, IPv4 and IPv6, beginning with `address`. A hidden
    instance has none, or the link-local IPv6 address at which its port answers, such as `fe80::1%eth0`. If an instance
    is down because it has lost `address`, the link-local one follows."""
    reason: str = ""
    """Why the instance is in maintenance, down, hidden or lost."""
    machine_id: str = ""
    """An id that tells machines of the same name apart. It changes when the machine reboots."""
    timed_out: bool = False
    """Whether the port is down only because its checks take too long. It is then still used if none is up."""

    @property
    def properties(self) -> dict[str, str]:
        """The tags of the form `KEY=VALUE`, as a dict. Of several with one key, the last in `tags` counts."""
        return dict(tag.split("=", 1) for tag in self.tags if "=" in tag)

    def __str__(self) -> str:
        if not self.port:
            return self.address
        return f"[{self.address}]:{self.port}" if ":" in self.address else f"{self.address}:{self.port}"


def healthy(instances: Iterable[Instance]) -> list[Instance]:
    """Return the instances that clients should use: those that are up or, if none is, those that may just be busy."""
    instances = list(instances)
    if up := [instance for instance in instances if instance.state == "up"]:
        return up
    return [instance for instance in instances if instance.state == "silent" or instance.timed_out]


def shared_names(machines: Iterable[Instance]) -> dict[str, list[str]]:
    """Return the names that several live machines have, with their addresses."""
    addresses: dict[str, list[str]] = {}
    for machine in machines:
        if machine.state == "up":
            addresses.setdefault(machine.machine, []).append(machine.address)
    return {name: found for name, found in addresses.items() if len(found) > 1}


def checked_tags(tags: str | Iterable[str]) -> tuple[str, ...]:
    """Return what `as_tags` accepts, sorted. Raises OptionError for a tag that is empty, too long or not printable."""
    given = as_tags(tags)
    for tag in given:
        if not (isinstance(tag, str) and tag.isprintable() and 0 < len(tag.encode()) <= MAX_STRING):
            raise OptionError(
                "tags", f"a tag is printable text of 1 to 255 bytes, such as 'role=primary'; got {tag!r:.60}"
            )
    return tuple(sorted(set(given)))
