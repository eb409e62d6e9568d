import subprocess

import pytest

from covey.files import staging, state, update
from tests.conftest import missing
from tests.files.trees import NEW, OLD, deliver, write_tree
from tests.lan import is_isolated


@pytest.fixture
def without_flushes(monkeypatch):
    """Keep a test fast on a busy disk."""
    for module in (staging, state, update):
        monkeypatch.setattr(module, "flush", lambda *_: None)


@pytest.fixture
def inbox(tmp_path):
    """An inbox in which covey has stored `OLD`."""
    deliver(write_tree(tmp_path / "old", OLD), tmp_path / "in")
    return tmp_path / "in"


@pytest.fixture
def new(tmp_path):
    return write_tree(tmp_path / "new", NEW)


@pytest.fixture
def mount():
    if not is_isolated():
        missing("needs a private mount namespace")
    mounted = []

    def mount(*words):
        subprocess.run(["mount", *words], check=True)
        mounted.append(words[-1])

    yield mount
    for path in mounted:
        subprocess.run(["umount", path], check=True)
