"""covey installs without a compiler wherever it can, and brings no package that it does not use there."""

import tomllib

import pytest
from packaging.requirements import Requirement

from tests.architecture.tree import ROOT

DEPENDENCIES = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"]


def required(name, platform, machine):
    environment = {"sys_platform": platform, "platform_machine": machine}
    candidates = [one for one in map(Requirement, DEPENDENCIES) if one.name == name]
    return [one for one in candidates if one.marker is None or one.marker.evaluate(environment)]


@pytest.mark.parametrize(
    ("platform", "machine", "expected"),
    [
        ("darwin", "arm64", True),
        ("freebsd14", "amd64", True),
        ("win32", "AMD64", False),
        ("linux", "x86_64", False),
        ("linux", "armv7l", False),
        ("android", "aarch64", False),
    ],
)
def test_netifaces_is_required_only_on_macos_and_bsd(platform, machine, expected):
    assert bool(required("netifaces-plus", platform, machine)) == expected


@pytest.mark.parametrize(
    ("platform", "machine", "has_wheels"),
    [
        ("darwin", "x86_64", False),
        ("win32", "x86", False),
        ("darwin", "arm64", True),
        ("win32", "AMD64", True),
        ("linux", "x86_64", True),
    ],
)
def test_cryptography_49_is_allowed_only_where_it_has_wheels(platform, machine, has_wheels):
    assert all("49" in one.specifier for one in required("cryptography", platform, machine)) == has_wheels
