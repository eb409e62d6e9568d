"""Anonymous shared memory."""

import os
import sys

import pytest

from covey.system.memory import create_memory, open_memory


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux shares memory without a file")
def test_a_python_that_was_built_without_it_raises_oserror(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr("os.memfd_create", raising=False)
    monkeypatch.delattr("fcntl.F_GET_SEALS", raising=False)
    with pytest.raises(OSError, match="built without"):
        create_memory(4096)
    with pytest.raises(OSError, match="built without"):
        open_memory(os.getpid(), 0, 4096)
