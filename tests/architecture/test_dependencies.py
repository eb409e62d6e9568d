"""A dependency that only macOS and BSD use must not keep covey from being installed elsewhere."""

import tomllib

import pytest
from packaging.requirements import Requirement

from tests.architecture.tree import ROOT

DEPENDENCIES = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"]
WHEELS_ONLY = "==0.12.3"
WITH_SOURCE = ">=0.12.5"


@pytest.mark.parametrize(
    ("platform", "machine", "release", "python", "expected"),
    [
        pytest.param("darwin", "arm64", "24.1.0", "3.14", [WITH_SOURCE], id="macOS"),
        pytest.param("freebsd14", "amd64", "14.2-RELEASE", "3.11", [WITH_SOURCE], id="FreeBSD"),
        pytest.param("win32", "AMD64", "11", "3.13", [WITH_SOURCE], id="Windows"),
        pytest.param("linux", "x86_64", "6.1.0-28-amd64", "3.12", [WHEELS_ONLY], id="Debian or Alpine"),
        pytest.param("linux", "x86_64", "6.1.0-28-amd64", "3.13", [], id="perhaps free-threaded"),
        pytest.param("linux", "aarch64", "6.8.0-51-generic", "3.11", [], id="perhaps a 32-bit container"),
        pytest.param("linux", "x86_64", "5.15.41-android13-8", "3.12", [], id="Termux"),
        pytest.param("linux", "riscv64", "6.6.20", "3.11", [], id="RISC-V"),
    ],
)
def test_netifaces_is_required_only_where_it_can_be_installed(platform, machine, release, python, expected):
    environment = {
        "implementation_name": "cpython",
        "platform_machine": machine,
        "platform_release": release,
        "python_version": python,
        "sys_platform": platform,
    }
    candidates = [one for one in map(Requirement, DEPENDENCIES) if one.name == "netifaces-plus"]
    assert [str(one.specifier) for one in candidates if one.marker.evaluate(environment)] == expected
