"""Anonymous shared memory."""

import os
import sys

import pytest

from covey.system.memory import create_memory, open_memory


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux shares memory without a file")
def test_a_python_that_was_built_without_it_uses_the_c_library(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr("os.memfd_create", raising=False)
    monkeypatch.delattr("fcntl.F_GET_SEALS", raising=False)
    created = create_memory(4096)
    opened = open_memory(os.getpid(), created, 4096)
    try:
        os.write(created, b"shared")
        assert os.read(opened, 6) == b"shared"
        assert not os.get_inheritable(created)
        with pytest.raises(PermissionError):
            os.ftruncate(opened, 1)
    finally:
        os.close(created)
        os.close(opened)
