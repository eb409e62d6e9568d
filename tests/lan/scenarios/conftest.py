"""Shared fixtures for tests with nodes on the test LAN."""

from pathlib import Path

import pytest

from covey.security.secret import Secret


@pytest.fixture(params=["open", "secret"])
def security_mode(request: pytest.FixtureRequest) -> str:
    """A module overrides this with one mode if the simulator tries its kind of fault in all of them."""
    return request.param


@pytest.fixture
def options(security_mode: str, tmp_path: Path) -> list[str]:
    """Node arguments for one mesh."""
    if security_mode == "open":
        return ["mesh=lab", "trust=open"]
    Secret.generate().save(tmp_path / "secret")
    return ["mesh=lab", f"secret={tmp_path / 'secret'}"]
