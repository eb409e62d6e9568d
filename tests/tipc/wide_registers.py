"""A workaround for user-mode-linux on CPUs with more registers than it supports; `wide_registers.c` explains why."""

import subprocess
from pathlib import Path

__all__ = ["wide_registers"]

_SOURCE = Path(__file__).with_suffix(".c")


def wide_registers(directory: Path) -> dict[str, str]:
    """Compile the workaround into a directory and return the variable that loads it, or nothing if it is not needed."""
    if " amx_tile" not in Path("/proc/cpuinfo").read_text():
        return {}
    library = directory / "wide_registers.so"
    subprocess.run(["gcc", "-O1", "-shared", "-fPIC", "-o", library, _SOURCE], check=True)
    return {"LD_PRELOAD": str(library)}
