"""Shared fixtures for tests with nodes on the test LAN."""

from __future__ import annotations

from pathlib import Path

import pytest

from covey.security.secret import Secret

__all__: list[str] = []


@pytest.fixture(params=["open", "secret"])
def options(request: pytest.FixtureRequest, tmp_path: Path) -> list[str]:
    """Node arguments for one mesh."""
    if request.param == "open":
        return ["mesh=lab"]
    Secret.generate().save(tmp_path / "secret")
    return ["mesh=lab", f"secret={tmp_path / 'secret'}"]
