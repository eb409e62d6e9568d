"""The passphrase prompt of a joining machine, on a terminal."""

import fcntl
import os
import signal
import subprocess
import sys
import termios

import pytest

from covey.security.curve.keys import CurveKeys
from covey.security.curve.protection import save_keys
from covey.security.member_files import make_folder
from tests.tools.cli import TIMEOUT, covey_environment
from tests.waiting import blocking_until

pytestmark = pytest.mark.integration

JOIN = """
import sys
import msgspec
from covey.tools.pairing.exchange import SecretOffer, receive_membership
from covey.tools.signals import run_interruptible

class Channel:
    async def send(self, message):
        pass

    async def receive(self):
        return msgspec.json.encode(SecretOffer("lab", ()))

sys.exit(run_interruptible(lambda: receive_membership(Channel(), "cellar")))
"""


def test_one_ctrl_c_ends_the_prompt_and_restores_echo(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    save_keys(CurveKeys.generate(), os.path.join(make_folder("lab"), "key"), {}, passphrase=b"correct horse")
    terminal, inside = os.openpty()

    def echoes():
        return termios.tcgetattr(inside)[3] & termios.ECHO

    with subprocess.Popen(
        [sys.executable, "-c", JOIN],
        env={**covey_environment(), "XDG_CONFIG_HOME": str(tmp_path)},
        stdin=inside,
        stderr=inside,
        start_new_session=True,
        preexec_fn=lambda: fcntl.ioctl(inside, termios.TIOCSCTTY, 0),
    ) as command:
        try:
            blocking_until(lambda: not echoes())
            os.write(terminal, b"\x03")
            assert command.wait(TIMEOUT) == 128 + signal.SIGINT
            assert echoes()
        finally:
            command.kill()
            os.close(terminal)
            os.close(inside)
