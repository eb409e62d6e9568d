"""Programs frozen with PyInstaller."""

import json
import os
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path

import pytest

import covey
from covey.pyinstaller import modules_in
from tests.architecture.tree import SOURCE, module_names
from tests.conftest import missing

PROGRAM = Path(__file__).with_name("frozen_program.py")
COMMAND = Path(covey.__file__).with_name("__main__.py")
UNUSED = """
    IPython aiohttp dns gevent keyring lcm lxml matplotlib mcap numpy paho pkg_resources prometheus_client pydoc
    pygments pytest segno setuptools sphinx tkinter tornado unittest uvloop yaml zenoh
"""
"""Packages that these tests do not need. PyInstaller would spend most of its time on them."""
WITHOUT_COLLECTIONS = "import gc; gc.disable(); from PyInstaller.__main__ import run; run()"
"""PyInstaller keeps the syntax trees and the graph of all modules, so collecting garbage would only cost time."""
FREEZE_TIMEOUT = 1200
"""Seconds. PyInstaller's analysis is CPU-bound, so it takes several minutes on a busy machine."""


@pytest.mark.skipif(
    not (SOURCE / "mesh").is_dir(), reason="freezing from a checkout needs its symbolic links"
)
def test_each_module_is_named_once() -> None:
    found = modules_in("covey", without=("covey.pyinstaller",))
    hooks = [name for name in module_names() if name.startswith("covey.pyinstaller")]
    assert sorted(found) == sorted(set(module_names()) - set(hooks))


def freeze(*scripts: Path, place: Path) -> str:
    """Freeze scripts, and return the path of an executable that runs one after the other."""
    if find_spec("PyInstaller") is None:
        missing("needs PyInstaller")
    options = [word for name in UNUSED.split() for word in ("--exclude-module", name)]
    places = [f"--{name}path={place / name}" for name in ("dist", "work", "spec")]
    command = [
        sys.executable,
        "-c",
        WITHOUT_COLLECTIONS,
        "--log-level=WARN",
        "--name=frozen",
        *places,
        *options,
    ]
    built = subprocess.run([*command, *scripts], capture_output=True, text=True, check=False)
    assert built.returncode == 0, built.stderr
    return str(place / "dist" / "frozen" / "frozen")


def run(*command: str) -> str:
    """Return what a frozen program prints, without a traceback at its end."""
    stores = {name: os.environ[name] for name in ("XDG_CONFIG_HOME", "COVEY_SYSTEM_DIR")}
    done = subprocess.run(
        command,
        env={"COVEY_INTERFACE": "lo", **stores},
        capture_output=True,
        text=True,
        check=False,
        timeout=100,
    )
    assert (done.returncode, "Traceback" in done.stderr) == (0, False), done.stderr
    return done.stdout


@pytest.mark.repetition
@pytest.mark.slow
@pytest.mark.interop
@pytest.mark.timeout(FREEZE_TIMEOUT)
def test_a_frozen_program_has_all_its_modules_and_a_frozen_command_starts_its_helpers(tmp_path: Path) -> None:
    command = freeze(PROGRAM, COMMAND, place=tmp_path)  # Freezing is slow, so both share an executable.
    assert "0 lost" in run(command, "demo", "--nodes", "2", "--seconds", "0.5")
    measured = json.loads(run(command, "bench", "push-pull", "--rounds", "1", "--seconds", "0.1", "--json"))
    assert measured["results"]["covey"]["median"] > 0
    assert run(command, "program").splitlines() == [
        "received 21.5",
        *(f"bound {scheme}" for scheme in ("tcp", "ipc", "inproc", "udp", "epgm")),
        "blocking",
        "by pyzmq",
    ]
