"""The cases in which the same pyzmq program runs on covey and on libzmq."""

import sys
from functools import partial

from .processes import Measure, Process, Row, Site, cpu_time, time_per_item
from .programs import PYZMQ

_PYTHONS_WITH_PGM = {"covey": sys.executable, "libzmq": "/usr/bin/python3"}
"""The wheels of pyzmq lack PGM, and Debian's build has it."""
_PORTS = {"covey": 5555, "libzmq": 5556}

_PGM = (
    PYZMQ
    + """
is_sender = sys.argv[2] == "send"
socket = zmq.Context().socket(zmq.PUB if is_sender else zmq.SUB)
socket.rate = 200_000
socket.rcvbuf = 4 << 20
if not is_sender:
    socket.subscribe(b"")
socket.connect(sys.argv[3])
print()
while order := input():
    bursts, length = map(int, order.split())
    for _ in range(bursts):
        for _ in range(length):
            socket.send(bytes(100)) if is_sender else socket.recv()
        if is_sender:
            time.sleep(0.01)
    print()
"""
)
_REPLYING = (
    PYZMQ
    + """
replier = zmq.Context().socket(zmq.REP)
replier.bind("tcp://127.0.0.1:*")
print(replier.last_endpoint.decode())
while True:
    replier.send(replier.recv())
"""
)
_NEW_SOCKETS = (
    PYZMQ
    + """
context = zmq.Context()
while count := int(input()):
    for _ in range(count):
        with context.socket(zmq.REQ) as requester:
            requester.connect(sys.argv[2])
            requester.send(b"1")
            requester.recv()
    print()
"""
)
_THREADS = (
    PYZMQ
    + """
import threading

def work():
    replier = context.socket(zmq.REP)
    replier.connect("inproc://workers")
    while True:
        replier.send_multipart(replier.recv_multipart())

context = zmq.Context()
front = context.socket(zmq.ROUTER)
front.bind("tcp://127.0.0.1:*")
back = context.socket(zmq.DEALER)
back.bind("inproc://workers")
for _ in range(4):
    threading.Thread(target=work, daemon=True).start()
print(front.last_endpoint.decode())
zmq.proxy(front, back)
"""
)
_REQUESTING = (
    PYZMQ
    + """
requester = zmq.Context().socket(zmq.REQ)
requester.connect(sys.argv[2])
while count := int(input()):
    for _ in range(count):
        requester.send_multipart([b"topic", bytes(100)])
        requester.recv_multipart()
    print()
"""
)


def pgm(site: Site) -> list[Row]:
    """Messages of 100 bytes go from one host to another over `epgm://`. Both ends count."""
    bursts = site.count(100)

    def start(library: str, host: int, role: str) -> Process:
        endpoint = f"epgm://{site.hosts[host].address};239.192.1.1:{_PORTS[library]}"
        process = site.start(host, _PYTHONS_WITH_PGM[library], "-u", "-c", _PGM, library, role, endpoint)
        process.line()
        return process

    def measure(receiver: Process, sender: Process, length: int) -> float:
        before = cpu_time(receiver, sender)
        receiver.order(f"{bursts} {length}")
        sender.ask(f"{bursts} {length}")
        receiver.line()
        return (cpu_time(receiver, sender) - before) / (bursts * length)

    ours, theirs = ((start(library, 0, "receive"), start(library, 1, "send")) for library in _PORTS)
    return [
        Row(title, partial(measure, *ours, length), "libzmq", partial(measure, *theirs, length))
        for title, length in [("PGM: a message at 100 Hz", 1), ("PGM: a message in bursts of 50", 50)]
    ]


def new_sockets(site: Site) -> list[Row]:
    """A client opens a new REQ socket for each request. Only the client counts."""
    count = site.count(300)
    endpoint = site.python(0, _REPLYING, "libzmq").line()

    def start(library: str) -> Measure:
        client = site.python(0, _NEW_SOCKETS, library, endpoint)
        return partial(time_per_item, client, count, count, client)

    return [Row("a request on a new REQ socket", start("covey"), "libzmq", start("libzmq"))]


def threads(site: Site) -> list[Row]:
    """A proxy passes one request at a time to four threads over `inproc://`. Only that process counts."""
    count = site.count(2000)

    def start(library: str) -> Measure:
        server = site.python(0, _THREADS, library)
        client = site.python(0, _REQUESTING, "libzmq", server.line())
        return partial(time_per_item, client, count, count, server)

    return [Row("a request to threads over `inproc://`", start("covey"), "libzmq", start("libzmq"))]
