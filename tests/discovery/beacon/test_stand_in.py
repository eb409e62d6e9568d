"""The thread that answers roll calls, on real sockets."""

import asyncio
import os
import socket
import threading
import warnings
from contextlib import ExitStack, contextmanager
from uuid import uuid4

import pytest

import covey
from covey.discovery.announce.announcer import Announcer
from covey.discovery.announce.listener import AnnouncementListener
from covey.discovery.announce.roll_call import Description, RollCalls
from covey.discovery.announce.wire import Advertisement, decode_notice
from covey.discovery.beacon.stand_in import ANSWER_LIMIT, StandIn
from covey.security.mesh_seals import AnnouncementSealer
from tests.ports import free_port
from tests.waiting import blocking_until

SEALING = AnnouncementSealer(covey.Secret.generate(), "covey")
WORKER = Advertisement("worker", 1, 2, services=("double",))


@contextmanager
def blocked_node(is_neighbour=lambda _: True):
    """Yield a stand-in whose event loop does not run unless the test runs it, its port, and that loop."""
    announcer = Announcer(uuid4(), SEALING, AnnouncementListener(), 0, os.urandom)
    announcer.update(WORKER)
    port = free_port()

    async def start():
        stand_in = StandIn(announcer, is_neighbour)
        stand_in.start(port)
        return stand_in

    loop = asyncio.new_event_loop()
    stand_in = loop.run_until_complete(start())
    try:
        yield stand_in, port, loop
    finally:
        stand_in.stop()
        loop.close()


@pytest.fixture
def asker():
    with socket.socket(type=socket.SOCK_DGRAM) as udp:
        udp.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 20)
        udp.settimeout(30)
        yield udp


def call(asker, port, token, sealing=SEALING):
    asker.sendto(RollCalls(uuid4(), sealing).call(token, WORKER), ("127.0.0.1", port))


def next_answer(asker):
    return decode_notice(SEALING.open(asker.recv(2000)))


def threads():
    return [thread for thread in threading.enumerate() if thread.name == "covey stand-in"]


def test_one_thread_answers_for_all_nodes_and_ends_with_the_last(asker):
    with ExitStack() as stack:
        ports = [stack.enter_context(blocked_node())[1] for _ in range(3)]
        for port in ports:
            call(asker, port, b"12345678")
            answer = next_answer(asker)
            assert (answer.echo, Description.decode(answer.content).advertisement) == (b"12345678", WORKER)
        blocking_until(lambda: len(threads()) == 1)
    blocking_until(lambda: not threads())


@pytest.mark.promise("stand-in")
def test_non_members_replays_and_rubbish_get_no_answer(asker):
    with blocked_node() as (_, port, _):
        call(asker, port, b"outsider", AnnouncementSealer(covey.Secret.generate(), "covey"))
        for rubbish in (b"", b"CVB\x01", b"CVB\x01" + bytes(1400)):
            asker.sendto(rubbish, ("127.0.0.1", port))
        for token in (b"repeated", b"repeated", b"the last"):
            call(asker, port, token)
        assert [next_answer(asker).echo for _ in range(2)] == [b"repeated", b"the last"]


@pytest.mark.promise("stand-in")
def test_an_address_beyond_the_link_gets_no_answer(asker):
    verdicts = [True, False]
    with blocked_node(lambda _: verdicts.pop()) as (_, port, _):
        call(asker, port, b"distant!")
        call(asker, port, b"near one")
        assert next_answer(asker).echo == b"near one"


def test_a_running_loop_needs_no_answer(asker, monkeypatch):
    monkeypatch.setattr("covey.discovery.beacon.stand_in._BLOCKED_AFTER", 1000)
    with blocked_node() as (stand_in, port, loop):
        call(asker, port, b"too soon")
        blocking_until(lambda: stand_in._calls)
        loop.run_until_complete(asyncio.sleep(0))
        monkeypatch.undo()
        blocking_until(lambda: asker.sendto(b"CVB\x01", ("127.0.0.1", port)) and not stand_in._calls)
        call(asker, port, b"blocked!")
        assert next_answer(asker).echo == b"blocked!"


@pytest.mark.promise("stand-in")
def test_answers_are_limited(asker, monkeypatch):
    monkeypatch.setattr("covey.discovery.beacon.stand_in.monotonic", lambda: 1.0)
    monkeypatch.setattr("covey.discovery.beacon.stand_in._BLOCKED_AFTER", 0)
    burst = int(ANSWER_LIMIT[1])
    with blocked_node() as (stand_in, port, _):
        for number in range(burst):
            call(asker, port, number.to_bytes(8))
            next_answer(asker)
        call(asker, port, b"too many")
        blocking_until(lambda: b"too many" in stand_in._tokens and not stand_in._calls)
        monkeypatch.setattr("covey.discovery.beacon.stand_in.monotonic", lambda: 2.0)
        call(asker, port, b"later on")
        assert next_answer(asker).echo == b"later on"


@pytest.mark.integration
@pytest.mark.skipif(not hasattr(os, "fork"), reason="needs fork")
def test_a_forked_child_has_its_own_thread_and_leaves_that_of_its_parent_alone(asker):
    with blocked_node() as (inherited, port, _):
        with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
            pid = os.fork()
        if not pid:
            try:
                inherited.stop()
                with blocked_node() as (_, own_port, _):
                    call(asker, own_port, b"in child")
                    os._exit(next_answer(asker).echo != b"in child")
            finally:
                os._exit(2)
        assert os.waitpid(pid, 0)[1] == 0
        call(asker, port, b"a parent")
        assert next_answer(asker).echo == b"a parent"
