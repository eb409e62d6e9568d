"""In CI, a test that cannot run fails, however it is skipped."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

TESTS = Path(__file__).parent
SAMPLE = """
import pytest

def test_call():
    pytest.skip("no reason")

@pytest.mark.skipif(True, reason="no reason")
def test_marker(): ...

@pytest.mark.parametrize("value", [])
def test_without_parameters(value): ...
"""


@pytest.mark.integration
@pytest.mark.parametrize(("required", "summary"), [("", "4 skipped"), ("1", "1 failed, 3 errors")])
def test_skips_fail_only_where_everything_is_required(tmp_path: Path, required: str, summary: str) -> None:
    tests = tmp_path / "tests"
    tests.mkdir()
    for name in (
        "__init__.py",
        "conftest.py",
        "lan",
        "network_guard.py",
        "ports.py",
        "waiting.py",
    ):
        (tests / name).symlink_to(TESTS / name)
    shutil.copy(TESTS.parent / "pyproject.toml", tmp_path)
    (tests / "test_functions.py").write_text(SAMPLE)
    (tests / "test_module.py").write_text('import pytest\npytest.importorskip("no_such_package")\n')
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-q", "-n0", "--color=no", "--continue-on-collection-errors"],
        cwd=tmp_path,
        env={**os.environ, "COVEY_REQUIRE_PEERS": required},
        capture_output=True,
        text=True,
        check=False,
    )
    assert re.search(rf"^{summary} in ", done.stdout, re.MULTILINE), done.stdout + done.stderr
