"""Measures covey's MQTT broker against mosquitto, in one run (Linux only).

    python -m tests.lan --loopback -- python -m benchmarks.mqtt [--seconds 1] [--rounds 3] [--baseline SRC]

The clients speak MQTT 3.1.1 on plain sockets, with payloads of 32 bytes. A publisher sends a burst, and sends the next
when every subscriber has received all of it, so nothing is dropped. The brokers take turns in each round.

Prints medians. The broker's CPU time per delivery is the figure to trust on a busy machine; the rate also depends on
the clients, which share the machine with the broker.
"""

import argparse
import os
import resource
import shutil
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import NamedTuple

from covey.mqtt.protocol.packets import field, packet

PAYLOAD = bytes(32)
_TIMEOUT = 60.0
_CLIENT_COUNTS = (200, 2000)
_MOSQUITTO_SETTINGS = "allow_anonymous true\nlog_dest none\nset_tcp_nodelay true\nmax_queued_messages 0\n"


class Load(NamedTuple):
    """A pattern of traffic."""

    name: str
    burst: int
    """Messages that each publisher sends at once."""
    qos: int = 0
    subscribers: int = 1
    publishers: int = 1


LOADS = (
    Load("QoS 0", 5000),
    Load("20 subscribers", 1000, subscribers=20),
    Load("QoS 1", 1000, qos=1),
    Load("single messages", 1),
    Load("200 publishers", 1, publishers=200),
)


class Broker(NamedTuple):
    """A running broker."""

    pid: int
    port: int

    def cpu_time(self) -> float:
        """Return the CPU seconds used by its threads."""
        threads = Path(f"/proc/{self.pid}/task").glob("*/schedstat")
        return sum(int(thread.read_text().split()[0]) for thread in threads) / 1e9

    def wait_idle(self) -> None:
        """Wait until it has finished the work that it does after its replies."""
        deadline, before = time.monotonic() + _TIMEOUT, -1.0
        while (now := self.cpu_time()) - before > 0.005 and time.monotonic() < deadline:
            before = now
            time.sleep(0.3)


@contextmanager
def _start(name: str, baseline: str | None) -> Iterator[Broker]:
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    with tempfile.TemporaryDirectory() as folder:
        environment = {key: value for key, value in os.environ.items() if not key.startswith("COVEY_")}
        environment["XDG_CONFIG_HOME"] = folder
        environment["COVEY_STATE_DIR"] = folder
        environment["COVEY_TRUST"] = "open"
        if name == "mosquitto":
            settings = Path(folder, "mosquitto.conf")
            user = "user root\n" if os.getuid() == 0 else ""
            settings.write_text(f"listener {port} 127.0.0.1\n{user}{_MOSQUITTO_SETTINGS}")
            command = [_find_mosquitto(), "-c", str(settings)]
        else:
            # Each broker has a mesh of its own, or they would share their clients.
            command = [sys.executable, "-P", "-m", "covey", "mqtt", "--port", str(port), "--no-announce"]
            command += ["--mesh", f"benchmark-{port}", "--interface", "127.0.0.1", "--discover", "beacon"]
            if name == "baseline" and baseline:
                environment["PYTHONPATH"] = baseline
        log = Path(folder, "log")
        with log.open("w") as output, subprocess.Popen(command, env=environment, stderr=output) as process:
            try:
                deadline = time.monotonic() + _TIMEOUT
                while not _is_listening(port):
                    if process.poll() is not None or time.monotonic() > deadline:
                        raise SystemExit(f"{name} did not start: {log.read_text()}")
                    time.sleep(0.1)
                yield Broker(process.pid, port)
            finally:
                process.kill()


def _find_mosquitto() -> str:
    program = shutil.which("mosquitto", path=f"{os.environ.get('PATH', '')}:/usr/sbin")
    if program is None:
        raise SystemExit("this benchmark needs mosquitto")
    return program


def _is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def _receive(sock: socket.socket, size: int) -> bytes:
    data = sock.recv(size)
    if not data:
        raise ConnectionError("the broker closed a connection")
    return data


def receive_all(sock: socket.socket, size: int) -> bytes:
    """Read this many bytes, and return the last piece."""
    data = b""
    while size:
        data = _receive(sock, size)
        size -= len(data)
    return data


def connect(port: int, name: str, filters: Sequence[str] = (), qos: int = 0, will: str = "") -> socket.socket:
    """Return the socket of a new client that has subscribed to the filters."""
    sock = socket.create_connection(("127.0.0.1", port), _TIMEOUT)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    head = field("MQTT") + bytes((4, 6 if will else 2, 0, 0)) + field(name)
    sock.sendall(packet(0x10, head + (field(will) + field("offline") if will else b"")))
    if receive_all(sock, 4)[-1]:
        raise ConnectionError("the broker refused a client")
    if filters:
        sock.sendall(
            packet(0x82, b"\0\1" + b"".join(field(topic_filter) + bytes((qos,)) for topic_filter in filters))
        )
        if receive_all(sock, 4 + len(filters))[-1] != qos:
            raise ConnectionError("the broker refused a subscription")
    return sock


def receive_and_acknowledge(sock: socket.socket, count: int, size: int) -> None:
    """Read PUBLISH packets of one size with QoS 1."""
    data, identifier = b"", size - len(PAYLOAD) - 2
    while count:
        data += _receive(sock, count * size - len(data))
        whole = len(data) // size
        acknowledgements = bytearray(b"\x40\x02\0\0" * whole)
        acknowledgements[2::4] = data[identifier : whole * size : size]
        acknowledgements[3::4] = data[identifier + 1 : whole * size : size]
        sock.sendall(acknowledgements)
        data, count = data[whole * size :], count - whole


def measure_load(broker: Broker, load: Load, seconds: float) -> tuple[float, float]:
    """Return the broker's CPU seconds per delivery, and deliveries per second."""
    with ExitStack() as stack:
        subscribers = [
            stack.enter_context(connect(broker.port, f"sub{number}", ["bench/#"], load.qos))
            for number in range(load.subscribers)
        ]
        publishers = [
            stack.enter_context(connect(broker.port, f"pub{number}")) for number in range(load.publishers)
        ]
        identifiers = [(number + 1).to_bytes(2) if load.qos else b"" for number in range(load.burst)]
        bursts = [
            b"".join(
                packet(0x30 | load.qos << 1, field(f"bench/{number:03}") + identifier + PAYLOAD)
                for identifier in identifiers
            )
            for number in range(load.publishers)
        ]
        size, count = len(bursts[0]) // load.burst, load.burst * load.publishers

        def exchange() -> None:
            for sock, burst in zip(publishers, bursts, strict=True):
                sock.sendall(burst)
            for sock in subscribers:
                if load.qos:
                    receive_and_acknowledge(sock, count, size)
                else:
                    receive_all(sock, count * size)
            for sock in publishers if load.qos else ():
                receive_all(sock, 4 * load.burst)

        exchange()
        broker.wait_idle()
        deliveries, cpu_before, began = 0, broker.cpu_time(), time.monotonic()
        while (elapsed := time.monotonic() - began) < seconds:
            exchange()
            deliveries += count * load.subscribers
        return (broker.cpu_time() - cpu_before) / deliveries, deliveries / elapsed


def measure_connecting(broker: Broker, count: int) -> float:
    """Return the CPU seconds for connecting clients that have a will and three filters each."""
    with ExitStack() as stack:
        stack.enter_context(connect(broker.port, "first", ["first/#"], will="first/state"))
        broker.wait_idle()
        before = broker.cpu_time()
        for number in range(count):
            filters = [f"device/{number}/set", f"device/{number}/config/#", "all/+"]
            stack.enter_context(
                connect(broker.port, f"device{number}", filters, will=f"device/{number}/state")
            )
        broker.wait_idle()
        return broker.cpu_time() - before


def _report_loads(names: Sequence[str], options: argparse.Namespace) -> None:
    print(f"{'':16} {'broker':10} {'CPU µs':>8} {'per second':>11}  times as fast as mosquitto")
    with ExitStack() as stack:
        brokers = {name: stack.enter_context(_start(name, options.baseline)) for name in names}
        for load in LOADS:
            rounds = [
                {name: measure_load(broker, load, options.seconds) for name, broker in brokers.items()}
                for _ in range(options.rounds)
            ]
            medians = {
                name: [statistics.median(results[name][column] for results in rounds) for column in (0, 1)]
                for name in names
            }
            their_cpu, their_rate = medians["mosquitto"]
            for name, (cpu, rate) in medians.items():
                ratios = f"{their_cpu / cpu:.2f} by CPU time, {rate / their_rate:.2f} by rate"
                line = f"{load.name:16} {name:10} {cpu * 1e6:8.2f} {rate:11,.0f}"
                print(line if name == "mosquitto" else f"{line}  {ratios}", flush=True)


def _report_connecting(names: Sequence[str], options: argparse.Namespace) -> None:
    for name in names:
        times = []
        for count in _CLIENT_COUNTS:
            rounds = []
            for _ in range(options.rounds):
                with _start(name, options.baseline) as broker:
                    rounds.append(measure_connecting(broker, count))
            times.append(statistics.median(rounds))
        parts = ", ".join(
            f"{count} clients {seconds:.3f} s" for count, seconds in zip(_CLIENT_COUNTS, times, strict=True)
        )
        print(f"{'connecting':16} {name:10} CPU time: {parts}; factor {times[1] / times[0]:.1f}", flush=True)


def main(arguments: Sequence[str] | None = None) -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--seconds", type=float, default=1.0, help="duration of each load in each round")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--baseline", metavar="SRC", help="also measure the covey in this source folder")
    parser.add_argument("--only", choices=("loads", "connecting"))
    options = parser.parse_args(arguments)
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(hard, 2 * max(_CLIENT_COUNTS)), hard))
    names = ["mosquitto", "covey", *["baseline"] * bool(options.baseline)]
    if options.only != "connecting":
        _report_loads(names, options)
    if options.only != "loads":
        _report_connecting(names, options)


if __name__ == "__main__":
    main()
