"""pyzmq's test suite, which `.ci/run` takes from its sdist: every test that passes with libzmq must pass with covey."""

from __future__ import annotations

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
"""Files that need no optional package. If none of their tests passes with libzmq, the suite itself is broken."""
_FILES = sorted({path.name for path in _SUITE.glob("tests/test_*.py")} - _ELSEWHERE)


def _run(file: str, backend: str) -> str:
    """Return pytest's results for a file with one of the backends."""
    command = [sys.executable, "-m", "pytest", "-q", "-rA", "-p", "no:cacheprovider", "--timeout", "60"]
    return subprocess.run(
        [*command, "-m", "not large", f"tests/{file}"],
        cwd=_SUITE,
        env={**os.environ, "PYZMQ_BACKEND": backend, "PYTHONWARNINGS": ""},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        check=False,
    ).stdout


def _passed(report: str) -> set[str]:
    return set(re.findall(r"^PASSED \S*::(.+)$", report, re.MULTILINE))


@pytest.mark.interop
@pytest.mark.timeout(600)
@pytest.mark.parametrize("file", _FILES or ["none"])
def test_pyzmq_tests_that_pass_with_libzmq_pass_with_covey(file: str) -> None:
    if file == "none":
        missing(f"no tests of pyzmq in {_SUITE}")
    report = _run(file, "covey.pyzmq")
    if re.search(r"^\d+ passed(, \d+ (deselected|warnings?))* in ", report, re.MULTILINE):
        return  # Nothing has failed or was skipped, so libzmq cannot do better.
    expected = _passed(_run(file, "cython"))
    assert expected or file not in _ALWAYS_RUN, "no test passes with libzmq, so there is nothing to compare"
    failed = {name.rpartition("::")[2] for name in expected - _passed(report)} - _COUNT_REFERENCES - _FLAKY
    assert not failed, report[-20_000:]
