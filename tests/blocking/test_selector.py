"""Waiting on systems that have only `select`, such as Windows, where Python limits it to 512 sockets."""

import pytest

from tests.blocking.test_blocking import run

WINDOWS = """
import select, selectors
del selectors.PollSelector
class Limited(selectors.SelectSelector):
    def _select(self, readers, writers, _, timeout=None):
        if max(len(readers), len(writers)) > 512:
            raise ValueError("too many file descriptors in select()")
        readable, writable, failed = select.select(readers, writers, writers, timeout)
        return readable, writable + failed, []
selectors.DefaultSelector = Limited
"""


@pytest.mark.integration
def test_more_than_512_sockets_are_served() -> None:
    program = f"""{WINDOWS}
import subprocess, sys
import covey.blocking as covey
CLIENTS = '''
import socket, sys
kept = [socket.create_connection(("127.0.0.1", int(sys.argv[1]))) for _ in range(520)]
print("connected", flush=True)
sys.stdin.read()
'''
with covey.Rep(backlog=600) as rep, covey.Req() as req:
    endpoint = rep.bind("tcp://127.0.0.1:*")
    clients = subprocess.Popen(
        [sys.executable, "-c", CLIENTS, endpoint.rpartition(":")[2]], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    )
    clients.stdout.readline()
    req.connect(endpoint)
    req.send(b"still there?")
    rep.send(rep.recv(timeout=60))
    print(req.recv(timeout=60).decode())
    clients.communicate()
"""
    assert run(program) == "still there?\n"
