import subprocess
import sys

import pytest

from covey.transports.multicast import acceleration
from covey.transports.multicast.transport import open_receiver, open_sender
from covey.transports.transport import StreamOptions
from tests.lan.host import environment
from tests.transports.multicast.test_links import Owner

LOAD = """
import os, signal, sys
from covey.transports.multicast.acceleration import accelerate, load_numpy
accelerate({rate})
"""

FORK_MEANWHILE = """
if os.fork() == 0:
    signal.alarm(20)
    import numpy
    os._exit(7)
print(os.waitstatus_to_exitcode(os.wait()[1]))
"""


def _run(code: str) -> str:
    done = subprocess.run(
        [sys.executable, "-c", code], env=environment(), capture_output=True, text=True, check=True
    )
    return done.stdout.strip()


@pytest.mark.parametrize(("rate", "loads"), [(100, False), (99_999, False), (100_000, True), (-1, True)])
async def test_numpy_is_loaded_for_sockets_that_may_be_fast(
    rate: int, loads: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    asked: list[bool] = []
    monkeypatch.setattr(acceleration, "load_numpy", lambda: asked.append(True))
    options = StreamOptions(rate=rate)
    for opened in (open_sender, open_receiver):
        opened("epgm://lo;239.192.1.1:19999", options, Owner()).close()
    assert asked == [True, True] * loads


@pytest.mark.integration
def test_sums_use_numpy_once_it_is_loaded() -> None:
    code = LOAD.format(rate=-1) + "load_numpy().join()\nfrom covey.transports.pgm import checksum as sums\n"
    assert _run(code + "print(sums._numpy is sys.modules['numpy'])") == "True"


@pytest.mark.integration
def test_everything_works_without_numpy() -> None:
    code = "import sys; sys.modules['numpy'] = None" + LOAD.format(rate=-1) + "load_numpy().join()\n"
    code += (
        "from covey.transports.pgm.checksum import sums_of_payloads\nprint(sums_of_payloads(bytes(8), 4, 2))"
    )
    assert _run(code) == "[0, 0]"


@pytest.mark.integration
def test_a_process_forked_while_numpy_is_loaded_can_load_it_too() -> None:
    assert _run(LOAD.format(rate=-1) + FORK_MEANWHILE) == "7"
