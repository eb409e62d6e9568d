"""pyzmq's test suite, which `.ci/run full` downloads: every test that passes with libzmq must pass with covey."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.conftest import missing

_SUITE = Path("build/pyzmq").absolute()
_FLAKY = {"test_curve_keygen_secret"}
"""It passes a random key as an argument, which argparse takes for an option if it starts with a hyphen."""
_COUNT_REFERENCES = {"test_above_30", "test_lifecycle1", "test_lifecycle2"}
"""Tests that count the references that pyzmq's C code holds."""
_ELSEWHERE = {"test_mypy.py", "test_cython.py", "test_draft.py", "test_cffi_backend.py"}
"""Tests of type checkers, compilers and features that libzmq omits."""
_ALWAYS_RUN = {"test_message.py", "test_socket.py"}
"""Files that need no optional package. If none of their tests runs, the suite itself is broken."""
_FILES = sorted({path.name for path in _SUITE.glob("tests/test_*.py")} - _ELSEWHERE)
_PARTS = 4


def _run(tests: list[str], backend: str) -> tuple[dict[str, str], str]:
    """Return the outcome of each test with one of the backends, and pytest's report."""
    command = [sys.executable, "-m", "pytest", "-q", "-vv", "-p", "no:cacheprovider", "--timeout", "60"]
    plugins = ["--disable-plugin-autoload", "-p", "asyncio", "-p", "rerunfailures", "-p", "timeout"]
    report = subprocess.run(
        [*command, *plugins, "--color=no", "--continue-on-collection-errors", "-m", "not large", *tests],
        cwd=_SUITE,
        env={**os.environ, "PYZMQ_BACKEND": backend, "PYTHONWARNINGS": ""},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        check=False,
    ).stdout
    assert re.search(r"^=+ .* in [\d.]+s", report, re.MULTILINE), f"pytest has crashed:\n{report[-20_000:]}"
    outcomes = r"^(tests/\S+::.+?) (PASSED|FAILED|ERROR|SKIPPED|XFAIL|XPASS)\b"
    found = re.findall(outcomes, report, re.MULTILINE)
    # A test whose teardown fails has two lines.
    return dict(found) | {name: "PASSED" for name, outcome in found if outcome == "PASSED"}, report


@pytest.mark.repetition
@pytest.mark.slow
@pytest.mark.interop
@pytest.mark.timeout(600)
@pytest.mark.parametrize("part", range(_PARTS))
def test_pyzmq_tests_that_pass_with_libzmq_pass_with_covey(part: int) -> None:
    if not _FILES:
        missing(f"no tests of pyzmq in {_SUITE}")
    files = [f"tests/{name}" for name in _FILES[part::_PARTS]]
    ours, report = _run(files, "covey.pyzmq")
    passed = {name for name, outcome in ours.items() if outcome == "PASSED"}
    # A file may have no outcomes at all, because it skips itself or cannot be imported.
    silent = set(files) - {name.partition("::")[0] for name in ours}
    assert not silent & {f"tests/{name}" for name in _ALWAYS_RUN}, report[-20_000:]
    if doubtful := sorted(silent | (ours.keys() - passed)):
        theirs, their_report = _run(doubtful, "cython")
        assert "ERROR: not found" not in their_report, their_report[-20_000:]
        failed = {name.rpartition("::")[2] for name, outcome in theirs.items() if outcome == "PASSED"}
        assert not failed - _COUNT_REFERENCES - _FLAKY, report[-20_000:]
    assert len(passed) > len(ours) / 4, report[-20_000:]
