"""Names the commands that take the place of `covey members` and `covey remove` in a mesh with pinned keys."""

from collections.abc import Sequence

import click

from covey.mesh.environment import MeshOptions
from covey.system.shell import shell_command


def refuse_pinned_keys(options: MeshOptions, names: Sequence[str] = ("NAME",)) -> None:
    """Raise click.UsageError if the mesh has pinned keys. `names` are the machines that the user wants to remove."""
    folder = options.trust.pinned
    if options.trust.mode != "pinned" or folder is None:
        return
    listing = shell_command("covey", "keys", "list", folder)
    removal = " && ".join(shell_command("covey", "keys", "revoke", name, "--from", folder) for name in names)
    raise click.UsageError(
        f"with pinned keys, each machine has its own list. To show this one's: {listing}. "
        f"To remove a machine, run this on every other one, including seeds: {removal}"
    )
