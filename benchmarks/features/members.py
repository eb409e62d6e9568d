"""The case of `covey members` and `covey remove` in a large mesh, next to one with a tenth of its machines."""

import subprocess
import time
from functools import partial
from operator import getitem

from tests.security.roster.helpers import mesh_of, save

from .processes import COVEY, Process, Row, Site, cpu_time

_MEMBER = """
import asyncio, covey

async def main():
    async with covey.Node() as node:
        print()
        await node.forever()

asyncio.run(main())
"""


class _Mesh:
    """Paired machines that run one node each, and a lost machine for each round to remove.

    Attributes:
        figures: those of the last command, besides its duration.
    """

    def __init__(self, site: Site, name: str, size: int) -> None:
        self.figures = {"command": 0.0, "member": 0.0}
        self._site = site
        self._lost = [f"lost{number}" for number in range(1 + site.options.rounds)]
        running = [f"{site.options.name}{number}" for number in range(size)]
        prefixes = []
        for machine, listing in zip(running, mesh_of(*running, *self._lost), strict=False):
            folder = site.folder / name / machine
            variables = {
                "COVEY_MESH": name,
                "COVEY_SECRET_FILE": save(listing, folder),
                "COVEY_STATE_DIR": folder / "state",
            }
            prefixes.append(["env", *(f"{variable}={value}" for variable, value in variables.items())])
        self._own_prefix, *others = prefixes
        self._nodes: list[Process] = []
        for number, prefix in enumerate(others):
            node = site.python(1 + number % (len(site.hosts) - 1), _MEMBER, prefix=prefix)
            node.line()  # Nodes that all start at once would overload a small machine.
            self._nodes.append(node)

    def run(self, *words: str) -> float:
        """Run a command on the first machine, and return its duration."""
        before = cpu_time(*self._nodes)
        began = time.monotonic()
        command = self._site.start(0, *self._own_prefix, *COVEY, *words, stdout=subprocess.DEVNULL)
        self.figures["command"] = command.finish()
        self.figures["member"] = (cpu_time(*self._nodes) - before) / len(self._nodes)
        return time.monotonic() - began

    def list_members(self) -> float:
        """Return the duration of `covey members`."""
        return self.run("members")

    def remove(self) -> float:
        """Return the duration of `covey remove`."""
        return self.run("remove", "--yes", "--json", self._lost.pop())


def members(site: Site) -> list[Row]:
    """Each machine is a process with its own keys. They share ten hosts and all cores, which lengthens durations."""
    size = site.count(80)
    usual_size = max(2, size // 10)
    large = _Mesh(site, "large", size)
    usual = _Mesh(site, "usual", usual_size)
    site.settle()
    counterpart = f"{usual_size} machines"
    rows = []
    for command, run in [("members", _Mesh.list_members), ("remove", _Mesh.remove)]:
        title = f"`covey {command}` with {size} machines"
        rows.append(Row(f"{title}: duration", partial(run, large), counterpart, partial(run, usual)))
        for figure, words in [("command", "its CPU time"), ("member", "that of each other machine")]:
            ours, theirs = (partial(getitem, mesh.figures, figure) for mesh in (large, usual))
            rows.append(Row(f"{title}: {words}", ours, counterpart, theirs))
    return rows
