"""The source of earlier commits, from which test programs import covey."""

import subprocess
from pathlib import Path

from tests.conftest import missing

CURRENT = "current"
_ROOT = Path(__file__).parents[2]
_PARTS = ("src", "discovery", "mesh", "messaging", "security", "tools", "transports")


def source_of(release, tmp_path_factory):
    """Return the folder to put into PYTHONPATH for a commit, or for `CURRENT`."""
    if release == CURRENT:
        return _ROOT / "src"
    folder = tmp_path_factory.getbasetemp() / release
    if folder.exists():
        return folder / "src"
    command = ["git", "-c", "safe.directory=*", "archive", release, *_PARTS]
    archive = subprocess.run(command, cwd=_ROOT, capture_output=True)
    if archive.returncode:
        missing(f"needs the commit {release}; `git fetch --unshallow` gets it")
    folder.mkdir()
    subprocess.run(["tar", "-x", "--no-same-owner", "-C", folder], input=archive.stdout, check=True)
    return folder / "src"


def variables_for(source):
    """Return the variables with which a host's program imports covey from there. Without any, it can be forked."""
    return {} if source == _ROOT / "src" else {"PYTHONPATH": str(source)}
