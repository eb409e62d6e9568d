"""Tab completion, which asks `dir()`, offers what users call."""

import subprocess
import sys
from pathlib import Path

import pytest

import covey
from tests.test_documentation import PAGES

SOCKET_REFERENCE = Path(__file__).parents[1] / "docs" / "api" / "sockets.rst"
TEXT = "\n".join([*PAGES.values(), SOCKET_REFERENCE.read_text("utf-8")])


def offered(value: object) -> set[str]:
    return {name for name in dir(value) if not name.startswith("_")}


@pytest.mark.parametrize("name", ["Push", "Sub", "Router", "Peer", "Dish", "Dgram"])
async def test_dir_of_a_socket_lists_its_options_and_documented_methods(name: str) -> None:
    async with getattr(covey, name)() as socket:
        names = offered(socket)
        assert {option.name for option in socket.declared_options()} | {
            "bind",
            "close",
            "statistics",
        } <= names
        assert {name for name in names if name.removesuffix("_nowait") not in TEXT} == set()


@pytest.mark.integration
def test_submodules_are_accessible_after_importing_covey() -> None:
    code = "import covey; print(covey.errors.Tampered.__name__, covey.mesh.Peer.__name__, hasattr(covey, 'nothing'))"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert done.stdout == "Tampered Peer False\n"
    assert "Node" in dir(covey)
    assert "TYPE_CHECKING" not in dir(covey)
