import socket
import sys
from pathlib import Path

import pytest

from covey.errors import CoveyError
from covey.tools.install.checks import check_ports, check_programs, check_units
from covey.tools.install.units import write_marked
from tests.lan.isolation import is_in_user_namespace
from tests.marks import linux_only

pytestmark = linux_only("only Linux has systemd")


def test_a_program_that_others_can_replace_is_refused(tmp_path):
    tmp_path.chmod(0o777)
    (tmp_path / "covey").touch()
    with pytest.raises(CoveyError, match="Install covey as root"):
        check_programs(tmp_path / "covey")


def test_a_program_of_the_system_is_accepted():
    # In a user namespace, root's files have an unknown owner.
    if is_in_user_namespace():
        with pytest.raises(CoveyError, match="others than root"):
            check_programs(Path("/usr/bin/env"))
    else:
        check_programs(Path("/usr/bin/env"))


def test_the_extra_is_required(monkeypatch):
    monkeypatch.setitem(sys.modules, "dns", None)
    with pytest.raises(CoveyError, match="further packages"):
        check_programs()


@pytest.mark.parametrize(
    "make", [Path.touch, lambda path: path.symlink_to("/dev/null")], ids=["own", "masked"]
)
def test_a_unit_without_the_mark_is_refused(tmp_path, make):
    write_marked(tmp_path / "marked.service", "")
    check_units(tmp_path / "marked.service", tmp_path / "a.service")
    make(tmp_path / "a.service")
    with pytest.raises(CoveyError, match=r"To change over, run `sudo systemctl disable --now a\.service"):
        check_units(tmp_path / "marked.service", tmp_path / "a.service")


@pytest.mark.parametrize("kind", [socket.SOCK_STREAM, socket.SOCK_DGRAM])
def test_a_port_in_use_is_refused(kind):
    with socket.socket(type=kind) as other:
        other.bind(("127.0.0.1", 0))
        port = other.getsockname()[1]
        with pytest.raises(CoveyError, match=f"port {port} is in use"):
            check_ports(port)
