"""Two members and a hub on the loopback: calls that are answered directly, through the relay, or not at all."""

import asyncio
import socket
from collections import ChainMap
from contextlib import ExitStack
from itertools import count
from uuid import UUID

import pytest

from covey.discovery.announce.retry_schedule import RetrySchedule
from covey.discovery.relay import client
from covey.discovery.relay.answers import Answers
from covey.discovery.relay.client import Hub, RelayClient
from covey.discovery.relay.framing import Target
from covey.discovery.relay.hub import RelayHub, RelayMember
from covey.discovery.relay.sockets import read_exactly
from covey.discovery.relay.wire import Unsealed
from covey.system.readers import socket_watcher
from covey.util import timeouts


class Port:
    """A listening port that hands each connection to a function."""

    def __init__(self, accept):
        self.listening = socket.create_server(("127.0.0.1", 0))
        self.listening.setblocking(False)
        self.accept = accept
        socket_watcher(asyncio.get_running_loop()).add_reader(self.listening, self._accept)

    @property
    def number(self):
        return self.listening.getsockname()[1]

    def _accept(self):
        sock, _ = self.listening.accept()
        sock.setblocking(False)
        self.accept(sock)

    def close(self):
        socket_watcher(asyncio.get_running_loop()).remove_reader(self.listening)
        self.listening.close()


class Network:
    """A hub with members; messages to them take no connection."""

    def __init__(self, answer_timeout):
        self.members, self.taken = {}, asyncio.Queue()
        own = RelayMember(UUID(int=99), Unsealed(), lambda *call: None, sequence=count(1).__next__)
        self.relay = RelayHub(own, self._send, answer_timeout=answer_timeout)
        self.port = Port(self.relay.accept)
        self.place = socket.AF_INET, ("127.0.0.1", self.port.number)
        self.ports = [self.port]

    def _send(self, client, data):
        member = self.members[client]
        member.handle_message(member.hubs[0], data)

    def join(self, number, *, is_open):
        """Return a member; others reach its mailbox only if it is open."""
        answers = Answers()
        port = Port(answers.accept)
        self.ports += [port, answers]
        number_of_port = port.number if is_open else 1
        own = RelayMember(UUID(int=number), Unsealed(), lambda *call: self.taken.put_nowait(call))
        member = RelayClient(own, number_of_port, answers, RetrySchedule())
        self.members[name := b"%d" % number] = member
        hub = member.add_hub(self.place, self.relay.nonce)
        self.relay.handle_message(name, member.registration(hub), f"127.0.0.1:{number}")
        return member


@pytest.fixture
def answer_timeout():
    return timeouts.RELAY_ANSWER


@pytest.fixture
async def network(answer_timeout):
    network = Network(answer_timeout)
    yield network
    for port in network.ports:
        port.close()
    network.relay.close()
    for member in network.members.values():
        member.close()


@pytest.mark.parametrize("is_open", [True, False])
async def test_a_call_is_answered_directly_where_possible_and_else_by_the_relay(network, is_open):
    caller, _ = network.join(1, is_open=is_open), network.join(2, is_open=False)
    sock, relay = await caller.call(UUID(int=2), Target.TOPICS, [])
    other, target, address = await network.taken.get()
    assert (relay, target, address) == (None if is_open else caller.hubs[0], Target.TOPICS, "127.0.0.1")
    with sock, other:
        await asyncio.get_running_loop().sock_sendall(sock, b"hello")
        assert await read_exactly(other, 5) == b"hello"
    assert caller.seen_at == ("127.0.0.1:1",)


async def test_a_caller_that_was_out_of_reach_is_answered_by_the_relay_at_once(network, monkeypatch):
    caller, callee = network.join(1, is_open=False), network.join(2, is_open=False)
    for _ in range(2):
        sock, relay = await caller.call(UUID(int=2), Target.TOPICS, [])
        other, *_ = await network.taken.get()
        sock.close()
        other.close()
        assert relay
        assert callee.is_out_of_reach(UUID(int=1))
        monkeypatch.setattr(client, "lookup", None)  # a direct attempt would fail now
    assert caller.is_out_of_reach(UUID(int=2))


async def test_a_member_that_no_hub_knows_is_refused(network):
    caller = network.join(1, is_open=True)
    dead = Hub((socket.AF_INET, ("127.0.0.1", 1)))
    with pytest.raises(ConnectionRefusedError):
        await caller.call(UUID(int=7), Target.MAILBOX, [dead])


@pytest.mark.integration
@pytest.mark.parametrize("answer_timeout", [timeouts.Timeout(0.2, 0)])
async def test_a_registered_callee_that_does_not_answer_is_still_present(network):
    caller, callee = network.join(1, is_open=True), network.join(2, is_open=True)
    callee.handle_message, rings = lambda *_: None, []
    with pytest.raises(ConnectionAbortedError):
        await caller.call(UUID(int=2), Target.MAILBOX, notified=lambda: rings.append(True))
    assert rings


async def test_a_hub_that_ends_during_a_call_does_not_vouch_for_the_callee(network):
    caller = network.join(1, is_open=True)
    with ExitStack() as stack:
        network.port.accept = lambda sock: stack.enter_context(sock).shutdown(socket.SHUT_WR)
        with pytest.raises(ConnectionRefusedError):
            await caller.call(UUID(int=2), Target.MAILBOX)


async def test_a_hub_whose_nonce_is_unknown_states_it(network):
    caller, _ = network.join(1, is_open=False), network.join(2, is_open=False)
    caller.hubs.clear()
    sock, hub = await caller.call(UUID(int=2), Target.MAILBOX, [Hub(network.place)])
    other, *_ = await network.taken.get()
    with sock, other:
        assert hub.address == network.place


@pytest.mark.parametrize("is_open", [True, False])
async def test_no_socket_is_closed_while_the_loop_watches_it(network, is_open, monkeypatch):
    caller, _ = network.join(1, is_open=is_open), network.join(2, is_open=False)
    loop, close, found = asyncio.get_running_loop(), socket.socket.close, []
    watcher = socket_watcher(loop)
    watched = loop._selector.get_map() if watcher is loop else ChainMap(watcher._readers, watcher._writers)
    monkeypatch.setattr(
        socket.socket, "close", lambda sock: (found.append(sock.fileno() in set(watched)), close(sock))
    )
    for _ in range(3):
        sock, _ = await caller.call(UUID(int=2), Target.TOPICS)
        sock.close()
        (await network.taken.get())[0].close()
    assert not any(found)


@pytest.mark.promise("admission")
async def test_silent_connections_to_the_mailbox_do_not_block_answers(network):
    caller, _ = network.join(1, is_open=True), network.join(2, is_open=False)
    with ExitStack() as stack:
        for _ in range(100):
            stack.enter_context(socket.create_connection(("127.0.0.1", network.ports[1].number))).send(
                b"CVL\1"
            )
            await asyncio.sleep(0)
        sock, hub = await caller.call(UUID(int=2), Target.TOPICS)
    with sock, (await network.taken.get())[0]:
        assert hub is None
