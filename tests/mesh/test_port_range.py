import errno
import socket
from contextlib import ExitStack, closing

import pytest

import covey
from covey.errors import OptionError, ResourceError
from covey.mesh import port_range
from covey.mesh.connections.ports import Ports
from covey.mesh.port_range import ANY_PORT, DEFAULT_PORTS, PortRange, read_ports

LOOPBACK = ["127.0.0.1"]
FOUR = PortRange(26810, 26813)


@pytest.mark.parametrize(
    "given", ["7000-7009", " 7000 : 7009 ", range(7000, 7010), (7000, 7009), [7000, 7009]]
)
def test_a_range_has_several_spellings(given):
    assert read_ports(given) == PortRange(7000, 7009)


@pytest.mark.parametrize(
    "given",
    [
        "",
        "x",
        "9-1",
        "0-5",
        "1-65536",
        "1-2-3",
        "\u0661-\u0662",
        7000,
        range(0),
        range(1, 9, 7),
        (1, 2, 3),
        ("a", "b"),
    ],
)
def test_anything_else_is_refused(given):
    with pytest.raises(OptionError, match="a range such as 26700-26799"):
        read_ports(given)


def test_an_argument_overrides_the_variable(monkeypatch):
    assert read_ports() is DEFAULT_PORTS
    monkeypatch.setenv("COVEY_PORTS", "any")
    assert (read_ports(), read_ports("5")) == (ANY_PORT, PortRange(5, 5))
    monkeypatch.setenv("COVEY_PORTS", "many")
    with pytest.raises(OptionError, match="COVEY_PORTS must"):
        covey.Node()


def test_ports_that_were_just_in_use_are_taken_last():
    def open_at(port, may_reuse):
        if port != 26812 and not may_reuse:
            raise OSError(errno.EADDRINUSE, "in TIME_WAIT")
        return port

    assert {FOUR.bind(open_at, parity=0) for _ in range(20)} == {26812}


def test_an_explicit_range_is_filled_and_then_refuses():
    with closing(Ports(LOOPBACK, FOUR)) as one, closing(Ports(LOOPBACK, FOUR)) as other:
        assert {one.port, other.port} == {26810, 26812}
        assert {one.topics_port, other.topics_port} == {26811, 26813}
        with pytest.raises(ResourceError, match=r"no port of 26810-26813 is free.*--ports"):
            Ports(LOOPBACK, FOUR)


def test_a_full_default_range_is_left_with_one_log_line(caplog):
    small = PortRange(26810, 26811, is_explicit=False)
    with closing(Ports(LOOPBACK, small)), closing(Ports(LOOPBACK, small)) as second:
        assert second.port not in small
    assert [record.name for record in caplog.records] == [port_range.__name__]


def test_a_mailbox_avoids_a_port_whose_udp_number_is_taken():
    with socket.socket(type=socket.SOCK_DGRAM) as udp:
        udp.bind(("127.0.0.1", 26810))
        for _ in range(8):
            with closing(Ports(LOOPBACK, FOUR)) as ports:
                assert ports.port == 26812


def test_a_restart_works_while_all_ports_are_in_time_wait():
    for _ in range(3):
        with closing(Ports(LOOPBACK, PortRange(26820, 26821))) as ports, ExitStack() as clients:
            for listening in ports.sockets:
                clients.enter_context(socket.create_connection(listening.getsockname()))
                listening.settimeout(60)
                listening.accept()[0].close()


@pytest.mark.parametrize("make", [covey.Node, covey.Node.from_environment])
async def test_a_node_takes_its_ports_from_the_argument_or_the_variable(make, monkeypatch, loopback):
    monkeypatch.setenv("COVEY_PORTS", "26830-26831")
    async with (
        make(trust="open", interface=loopback) as one,
        make(trust="open", interface=loopback, ports=range(26840, 26842)) as other,
    ):
        assert (one.endpoint[-5:], other.endpoint[-5:]) == ("26830", "26840")
