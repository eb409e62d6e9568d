"""Warnings about secrets; `tests/security/test_key_file.py` covers the refusals."""

import sys
from pathlib import Path

import pytest

from covey.system.permissions import warn_if_unprotected
from tests.marks import not_on_windows


@not_on_windows("it compares with a system that is not Windows")
def test_a_secret_outside_the_user_folder_warns_where_permissions_cannot_be_checked(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    warn_if_unprotected(str(tmp_path / "s"))
    monkeypatch.setattr(sys, "platform", "win32")
    warn_if_unprotected(str(tmp_path / "home" / "s"))
    assert caplog.text == ""
    warn_if_unprotected(str(tmp_path / "s"))
    assert "other users may be able to read this secret" in caplog.text
