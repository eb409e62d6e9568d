"""Two members and a hub on the loopback: calls that are answered directly, by the relay, or not at all."""

from __future__ import annotations

import asyncio
import socket
from itertools import count
from uuid import UUID

import pytest

from covey.discovery.relay import client, switchboard
from covey.discovery.relay.client import RelayClient
from covey.discovery.relay.hub import RelayHub, read_exactly
from covey.discovery.relay.wire import Target, Unsealed


class Port:
    """A listening port that hands each connection to a function."""

    def __init__(self, accept):
        self.listening = socket.create_server(("127.0.0.1", 0))
        self.listening.setblocking(False)
        self.accept = accept
        asyncio.get_running_loop().add_reader(self.listening, self._accept)

    @property
    def number(self):
        return self.listening.getsockname()[1]

    def _accept(self):
        sock, _ = self.listening.accept()
        sock.setblocking(False)
        self.accept(sock)

    def close(self):
        asyncio.get_running_loop().remove_reader(self.listening)
        self.listening.close()


class Network:
    """A hub with members; messages to them take no connection."""

    def __init__(self, patience):
        self.members, self.taken = {}, asyncio.Queue()
        self.relay = RelayHub(
            UUID(int=99), Unsealed(), count(1).__next__, self._send, lambda *call: None, patience
        )
        self.port = Port(self.relay.accept)
        self.place = socket.AF_INET, ("127.0.0.1", self.port.number)
        self.ports = [self.port]

    def _send(self, client, data):
        self.members[client].hub_said(self.place, data)

    def join(self, number, *, is_open):
        """Return a member; others reach its mailbox only if it is open."""
        port = Port(lambda sock: member.accept(sock) if is_open else sock.close())
        self.ports.append(port)
        member = RelayClient(
            UUID(int=number), Unsealed(), lambda: port.number, lambda *call: self.taken.put_nowait(call)
        )
        self.members[name := b"%d" % number] = member
        self.relay.heard(name, member.hub_found(self.place), "127.0.0.1:5")
        return member


@pytest.fixture
def patience():
    return switchboard.PATIENCE


@pytest.fixture
async def network(patience):
    network = Network(patience)
    yield network
    for one in network.ports:
        one.close()
    network.relay.close()
    for one in network.members.values():
        one.close()


@pytest.mark.parametrize("is_open", [True, False])
async def test_a_call_is_answered_directly_where_possible_and_else_by_the_relay(network, is_open):
    caller, _ = network.join(1, is_open=is_open), network.join(2, is_open=False)
    sock, relay = await caller.call(UUID(int=2), Target.TOPICS, [])
    other, target, address = await network.taken.get()
    assert (relay, target, address) == ("" if is_open else "127.0.0.1", Target.TOPICS, "127.0.0.1")
    with sock, other:
        await asyncio.get_running_loop().sock_sendall(sock, b"hello")
        assert await read_exactly(other, 5) == b"hello"
    assert caller.seen == {network.place: "127.0.0.1:5"}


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
    assert not caller.is_out_of_reach(UUID(int=2))
    callee.reached(UUID(int=1))
    assert not callee.is_out_of_reach(UUID(int=1))


@pytest.mark.integration
async def test_a_member_that_no_hub_knows_is_refused_at_once(network):
    caller = network.join(1, is_open=True)
    dead = socket.AF_INET, ("127.0.0.1", 1)
    async with asyncio.timeout(2):
        with pytest.raises(ConnectionRefusedError):
            await caller.call(UUID(int=7), Target.MAILBOX, [dead])


@pytest.mark.integration
@pytest.mark.parametrize("patience", [0.2])
async def test_a_callee_that_does_not_answer_is_there_all_the_same(network):
    caller, callee = network.join(1, is_open=True), network.join(2, is_open=True)
    callee.hub_said = lambda *_: None
    with pytest.raises(ConnectionAbortedError):
        await caller.call(UUID(int=2), Target.MAILBOX, [])
    assert await caller.is_there(UUID(int=2))
    assert not await caller.is_there(UUID(int=3))
