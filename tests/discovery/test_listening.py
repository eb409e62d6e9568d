"""Every TCP listener keeps to named interfaces from its start, and follows their addresses."""

import socket
import sys
from contextlib import ExitStack, contextmanager

import pytest

import covey
from covey.discovery.listening import all_addresses, node_addresses
from covey.mesh.port_range import read_ports
from covey.tools import listening
from covey.tools.listening import listening_in_range
from tests.tools.cli import covey_command
from tests.waiting import until

pytestmark = pytest.mark.lan

NAMED_SOCKET = """
import asyncio, covey

async def main():
    async with covey.Node(interface="eth1") as node, covey.Pull(node=node) as pull:
        await pull.bind("mesh://results")
        node._runtime.connections.open()  # As after a peer's first connection, sockets now own the node's ports.
        await asyncio.Event().wait()

asyncio.run(main())
"""
PYZMQ_BIND = """
import errno, covey.pyzmq
covey.pyzmq.install()
import zmq

with zmq.Context() as context, context.socket(zmq.PULL) as sock:
    try:
        sock.bind("tcp://eth0:5555")
    except zmq.ZMQError as error:
        print(errno.errorcode[error.errno])
"""
LISTENERS = {
    "node": (["agent"], 2),
    "seed": (["agent", "--seed", "10.88.0.9"], 3),
    "status page": (["agent", "--http", "*:8080"], 3),
    "DNS": (["agent", "--dns", "*:8653"], 3),
    "broker": (["mqtt", "--trust", "open"], 3),
    "doctor": (["doctor", "--answer"], 2),
    "invitation": (["invite", "--new"], 1),
    "mesh socket": (None, 3),
}
"""The arguments of each program, and the number of its ports."""


def listeners_of(host):
    """Return the address and port of each listening TCP socket."""
    places = (line.split()[3].rpartition(":") for line in host.shell("ss -Hltn").splitlines())
    return {(address.partition("%")[0].strip("[]"), port) for address, _, port in places}


def ports_at(host, address):
    return {port for bound, port in listeners_of(host) if bound == address}


async def start_listener(host, listener):
    """Start a program on eth1; return the number of its ports."""
    arguments, count = LISTENERS[listener]
    if arguments is None:
        await host.start([sys.executable, "-c", NAMED_SOCKET])
    else:
        program = await host.start(covey_command(*arguments, "--interface", "eth1"))
    if listener == "invitation":  # It refuses to start on an interface without an address.
        await program.read_until("covey join")
    await until(lambda: len({port for _, port in listeners_of(host)}) == count)
    return count


@pytest.mark.promise("interfaces")
@pytest.mark.parametrize("listener", LISTENERS)
async def test_a_listener_that_starts_before_dhcp_serves_only_its_interface_and_follows_it(lan, listener):
    (host,) = lan(1).hosts
    host.add_interface("eth1", "10.88.0.1/24", network="br1")
    host.shell("ip -4 addr flush dev eth1; ip addr add fd00::1/64 dev eth1 nodad")
    count = await start_listener(host, listener)

    host.shell("ip addr add 10.88.0.1/24 dev eth1")
    await until(lambda: len(ports_at(host, "10.88.0.1")) == count)
    assert len(ports_at(host, "fd00::1")) == count
    addresses = {address for address, _ in listeners_of(host) if not address.startswith("fe80:")}
    assert addresses <= {"127.0.0.1", "10.88.0.1", "fd00::1"}

    former = "10.88.0.1"
    for number in range(1, 8):
        address = f"10.88.{number}.1"
        host.shell(f"ip addr add {address}/24 dev eth1; ip addr del {former}/24 dev eth1")
        await until(lambda address=address: len(ports_at(host, address)) == count)
        former = address
    await until(lambda: not ports_at(host, "10.88.1.1"))
    host.shell("ip addr add 10.88.1.1/24 dev eth1")
    await until(lambda: len(ports_at(host, "10.88.1.1")) == count)


@pytest.mark.promise("interfaces")
@pytest.mark.parametrize("listener", LISTENERS)
async def test_an_address_is_not_served_while_another_interface_has_it(lan, listener):
    (host,) = lan(1).hosts
    host.add_interface("eth1", "10.88.0.1/24", network="br1")
    count = await start_listener(host, listener)
    for _ in ("the first sockets", "later ones"):
        await until(lambda: len(ports_at(host, "10.88.0.1")) == count)
        host.shell("ip addr del 10.88.0.1/24 dev eth1; ip addr add 10.88.0.1/24 dev eth0")
        await until(lambda: not ports_at(host, "10.88.0.1"))
        host.shell("ip addr del 10.88.0.1/24 dev eth0; ip addr add 10.88.0.1/24 dev eth1")


@pytest.mark.parametrize("command", ["mqtt", "mqtt --interface eth0", "agent --api --http *:8883"])
async def test_a_broker_warns_once_about_each_new_address_that_its_certificate_lacks(lan, tmp_path, command):
    (host,) = lan(1).hosts
    host.shell("ip -4 addr flush dev eth0")
    secret = str(tmp_path / "secret")
    await host.run(covey_command("secret", "new", secret))
    broker = await host.start(covey_command(*command.split(), "--secret-file", secret))
    await until(lambda: "8883" in {port for _, port in listeners_of(host)})
    for address in ("10.77.0.1", "10.88.0.1"):
        host.shell(f"ip addr add {address}/24 dev eth0")
        await until(lambda address=address: f"is not valid for {address}; delete it" in broker.errors())
    assert broker.errors().count("is not valid for") == 2


async def test_a_port_from_a_range_is_free_at_the_addresses_of_the_interface(lan):
    (host,) = lan(1).hosts
    with host.inside(), socket.create_server((host.address, 26701)):
        async with listening_in_range(lambda *_: None, [host.address], read_ports("26700-26701")) as port:
            assert port == 26700


@pytest.mark.parametrize("is_named", [False, True])
async def test_a_port_from_a_range_that_is_taken_after_its_probe_is_skipped(lan, monkeypatch, is_named):
    (host,) = lan(1).hosts
    bind_any = listening.bind_any
    rivals = ExitStack()

    @contextmanager
    def lose_first_port(kind, port, *, may_reuse):
        with bind_any(kind, port, may_reuse=may_reuse) as probe:
            yield probe
        if port == 26701:
            rivals.enter_context(socket.create_server(("", port)))

    monkeypatch.setattr(listening, "bind_any", lose_first_port)
    interfaces = [host.address] if is_named else []
    with host.inside(), rivals:
        async with listening_in_range(lambda *_: None, interfaces, read_ports("26700-26701")) as port:
            assert port == 26700


async def test_a_link_local_address_is_served_again_after_its_interface_is_recreated(lan):
    (host,) = lan(1).hosts
    create = "ip link add eth1 up type veth peer name far; ip link set far up; ip addr add fe80::7/64 dev eth1 nodad"
    host.shell(create)
    await host.start(covey_command("agent", "--interface", "fe80::7"))
    await until(lambda: len(ports_at(host, "fe80::7")) == 2)
    port = int(min(ports_at(host, "fe80::7")))
    host.shell(f"ip link del eth1; {create}")

    def is_served():
        with host.inside(), socket.socket(socket.AF_INET6) as client:
            return client.connect_ex(("fe80::7", port, 0, socket.if_nametoindex("eth1"))) == 0

    await until(is_served)


async def test_an_address_of_two_interfaces_is_served_once(lan):
    (host,) = lan(1).hosts
    host.add_interface("eth1", str(host.network_address), network="br1")
    with host.inside():
        assert node_addresses([host.address]) == all_addresses([host.address]) == [host.address]


@pytest.mark.parametrize("addresses", ["-4", ""], ids=["only IPv6", "no address"])
async def test_a_socket_does_not_bind_to_an_interface_without_an_address_of_its_family(lan, addresses):
    (host,) = lan(1).hosts
    host.shell(f"ip {addresses} addr flush dev eth0")
    with host.inside():
        async with covey.Pull() as pull:
            with pytest.raises(covey.ResourceError, match="eth0 has no IPv4 address"):
                await pull.bind("tcp://eth0:5555")


@pytest.mark.needs("zmq")
async def test_a_program_for_pyzmq_gets_the_error_of_libzmq(lan):
    (host,) = lan(1).hosts
    host.shell("ip -4 addr flush dev eth0")
    assert "ENODEV" in host.run_sync([sys.executable, "-B", "-c", PYZMQ_BIND]).output


async def test_a_socket_binds_to_the_alias_of_an_interface(lan):
    (host,) = lan(1).hosts
    host.shell("ip addr add 10.77.0.99/24 dev eth0 label eth0:1")
    with host.inside():
        async with covey.Pull() as pull:
            assert await pull.bind("tcp://eth0:1:5555") == "tcp://10.77.0.99:5555"
