"""Unix sockets: what systems lack, and how they identify the peer."""

import os
import socket
import struct
from typing import Any

import pytest

from covey.system import unix_sockets
from covey.system.unix_sockets import peer_process, private_name
from tests.marks import linux_only, not_on_windows


@not_on_windows("Windows has no Unix sockets")
def test_the_process_at_the_other_end_is_known() -> None:
    one, other = socket.socketpair()
    with one, other:
        assert peer_process(one) == (os.geteuid(), os.getegid(), os.getpid())


def test_macos_reports_user_and_group_separately_from_the_process(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    class MacSocket:
        def getsockopt(self, level: int, option: int, size: int = 0) -> Any:
            assert level == 0
            if option == 2:
                return 4711
            answer = struct.pack("@IIh2x16I", 0, 501, 2, 20, 12, *[0] * 14)
            assert size == len(answer)
            return answer

    monkeypatch.setattr(unix_sockets.sys, "platform", "darwin")  # type: ignore[attr-defined]
    assert peer_process(MacSocket()) == (501, 20, 4711)  # type: ignore[arg-type]


@linux_only("it compares Linux with other systems")
def test_only_linux_has_abstract_names(monkeypatch: pytest.MonkeyPatch) -> None:
    assert private_name("covey-x") == b"\0covey-x"
    monkeypatch.setattr(unix_sockets, "HAS_ABSTRACT_NAMES", False)
    assert os.path.isabs(private_name("covey-x"))
