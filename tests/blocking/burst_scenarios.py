"""Programs that send bursts, for `test_batch.py`. Each returns what a user can observe.

    python burst_scenarios.py libzmq|backend|blocking plain|batched [SCENARIO ARGUMENT...]

They run in a process of their own, because a process can have only one backend for pyzmq.
"""

import hashlib
import json
import multiprocessing
import os
import random
import select
import signal
import socket as system
import sys
import threading
import time
from functools import partial

LIBRARY, MODE = sys.argv[1:3]
TIMEOUT = 60
COUNT = 1500
PEER_TYPES = {
    "Push": "Pull",
    "Dealer": "Dealer",
    "Pair": "Pair",
    "Pub": "Sub",
    "XPub": "Sub",
    "Router": "Dealer",
    "Scatter": "Gather",
    "Radio": "Dish",
    "Server": "Client",
}
DRAFT_TYPES = ("Scatter", "Radio", "Server")
"""Only `covey.blocking` has these. Their messages have one frame."""
batched_count = 0

if LIBRARY == "blocking":
    import covey.blocking as covey
else:
    if LIBRARY == "backend":
        os.environ["PYZMQ_BACKEND"] = "covey.pyzmq"
    import zmq

    context = zmq.Context()


class Socket:
    """The same few calls for pyzmq and `covey.blocking`."""

    def __init__(self, kind, **options):
        self.kind = kind
        self.batch = []
        if LIBRARY == "blocking":
            self.raw = getattr(covey, kind)(**options)
            self.batch = self.raw._fast.batch
        else:
            self.raw = context.socket(getattr(zmq, kind.upper()))
            for name, value in {"rcvtimeo": 1000 * TIMEOUT, **options}.items():
                setattr(self.raw, name, value)
            if LIBRARY == "backend":
                self.batch = self.raw.core.batch
        if LIBRARY != "libzmq":
            self.batch.min_burst_length = 0 if MODE == "batched" else sys.maxsize
            if MODE == "plain":
                self.batch.predictor = None

    def bind(self):
        return self.raw.bind("tcp://127.0.0.1:*") if LIBRARY == "blocking" else self._bind_zmq()

    def _bind_zmq(self):
        self.raw.bind("tcp://127.0.0.1:*")
        return self.raw.last_endpoint.decode()

    def send(self, frames, to=None):
        global batched_count
        if self.kind == "Radio":
            self.raw.send(frames[0], to)
        elif self.kind == "Server":
            self.raw.send(frames[0], routing_id=to)
        elif self.kind in ("Router", "Stream"):
            self.raw.send_multipart([to, *frames])
        elif len(frames) == 1:
            self.raw.send(frames[0])
        else:
            self.raw.send_multipart(frames)
        batched_count += bool(self.batch)

    def try_send(self, frames):
        """Send without waiting, and return the outcome."""
        global batched_count
        if LIBRARY == "blocking":
            try:
                self.raw.send_multipart_nowait(frames)
            except (covey.WouldBlock, covey.NoRoute) as error:
                return "full" if isinstance(error, covey.WouldBlock) else "no route"
        else:
            try:
                self.raw.send_multipart(frames, zmq.DONTWAIT)
            except zmq.ZMQError as error:
                return {zmq.EAGAIN: "full", zmq.EHOSTUNREACH: "no route"}[error.errno]
        batched_count += bool(self.batch)
        return "sent"

    def receive(self):
        return (
            self.raw.recv_multipart(timeout=TIMEOUT) if LIBRARY == "blocking" else self.raw.recv_multipart()
        )

    def has_message(self):
        return self.raw.can_receive if LIBRARY == "blocking" else bool(self.raw.poll(0))

    def receive_until_end(self):
        """Return the messages before the one that ends with `end`, without greetings."""
        messages = []
        while not (frames := self.receive())[-1].endswith(b"end"):
            if not frames[-1].endswith(b"hello"):
                messages.append(frames)
        return messages


def connected(kind, count, topics=(b"", b""), **options):
    """Return a sender, its peers, and the address of each, once all of them get its messages."""
    sender = Socket(kind, **{"sndhwm": 0, **options})
    endpoint = sender.bind()
    peers = [Socket(PEER_TYPES[kind], rcvhwm=0) for _ in range(count)]
    addresses = []
    for number, peer in enumerate(peers):
        peer.raw.connect(endpoint)
        address = None
        if kind in ("Pub", "XPub"):
            peer.raw.subscribe(topics[number])
        elif kind == "Radio":
            address = f"group {number}"
            peer.raw.join(address)
        elif kind in ("Router", "Server"):
            peer.send([b"hello"])
            address = sender.raw.recv_from()[0] if kind == "Server" else sender.receive()[0]
        addresses.append(address)
        while not peer.has_message():
            sender.send([topics[number] + b"hello"], address)
            time.sleep(0.002)
    return sender, peers, addresses


def send_end(sender, addresses, topics=(b"", b"")):
    for address, topic in zip(addresses, topics, strict=False):
        sender.send([topic + b"end"], address)


def digest(messages):
    return f"{len(messages)} {hashlib.sha256(repr(messages).encode()).hexdigest()[:16]}"


def mixed_messages(kind):
    """Messages of all shapes and sizes reach the right peers in order, though the program reuses its buffers."""
    topics = (b"a", b"") if kind == "XPub" else (b"", b"")
    sender, peers, addresses = connected(kind, 1 if kind == "Pair" else 2, topics)
    rng = random.Random(1)
    sizes = rng.choices([0, 10, 300, 5000, 20_000, 200_000], [100, 500, 100, 10, 5, 1], k=COUNT)
    frames = []
    buffer = bytearray()
    for number, size in enumerate(sizes):
        buffer[:] = b"%c %d " % (b"ab"[number % 2], number) + bytes(size)
        frames[:] = [buffer if number % 7 == 0 else bytes(buffer)]
        if kind not in DRAFT_TYPES:
            frames += [b"", b"x"][: number % 3]
        sender.send(frames, addresses[number // 5 % len(addresses)])
    send_end(sender, addresses, topics)
    return sorted(digest(peer.receive_until_end()) for peer in peers)  # Either peer may have the first turn.


def raw_stream():
    """An empty body closes the connection after everything that was sent before."""
    sender = Socket("Stream", sndhwm=0)
    port = int(sender.bind().rpartition(":")[2])
    with system.create_connection(("127.0.0.1", port), TIMEOUT) as peer, peer.makefile("rb") as reader:
        address = sender.receive()[0]
        for number in range(COUNT):
            sender.send([b"%5d" % number], address)
        data = reader.read(5 * COUNT)
        sender.send([b""], address)
        while not select.select([peer], [], [], 0.01)[0]:
            sender.has_message()  # libzmq closes the connection only during further calls.
        return digest([data, reader.read()])


def high_water_mark(kind, mark):
    """A queue takes exactly as many messages as its mark says."""
    with system.create_server(("127.0.0.1", 0)) as silent:
        options = {"router_mandatory": True, "connect_routing_id": b"peer"} if kind == "Router" else {}
        sender = Socket(kind, sndhwm=mark, linger=0, **options)
        sender.raw.connect(f"tcp://127.0.0.1:{silent.getsockname()[1]}")
        outcomes = [sender.try_send([b"peer", b"body"]) for _ in range(mark + 10)]
        sender.raw.close()
    return outcomes.count("sent"), outcomes.index("full")


def unknown_routes(is_mandatory):
    sender, (peer,), (address,) = connected("Router", 1, router_mandatory=is_mandatory)
    outcomes = [
        sender.try_send([address if number % 100 else b"nobody", b"%d" % number]) for number in range(COUNT)
    ]
    sender.send([b"end"], address)
    return digest(outcomes), digest(peer.receive_until_end())


def changing_subscriptions():
    """A subscription gets all that is sent after the publisher has seen it, and nothing from before it was made."""
    sender, (peer,), _ = connected("XPub", 1, [b"a"])
    sender.receive()
    for change in (partial(peer.raw.subscribe, b"b"), partial(peer.raw.unsubscribe, b"b"), None):
        for number in range(500):
            sender.send([b"ab"[number % 2 : number % 2 + 1], b"%d" % number])
        sender.send([b"a", b"end"])
        if change is not None and change.func == peer.raw.subscribe:
            change()
            sender.receive()
            before = peer.receive_until_end()
        elif change is not None:
            during = peer.receive_until_end()
            change()
            sender.receive()
    return [digest(before), digest(during), digest(peer.receive_until_end())]


def closing(kind):
    sender, (peer,), addresses = connected(kind, 1)
    for number in range(COUNT):
        sender.send([b"%d" % number], addresses[0])
    send_end(sender, addresses)
    sender.raw.close()
    return digest(peer.receive_until_end())


def last_message(kind):
    """The end of a burst arrives although its sender makes no further call."""
    sender, (peer,), addresses = connected(kind, 1)

    def send():
        for number in range(COUNT):
            sender.send([b"%d" % number], addresses[0])
        send_end(sender, addresses)

    thread = threading.Thread(target=send)
    thread.start()
    thread.join()
    return digest(peer.receive_until_end())


def threads(kind):
    """Each thread's messages arrive whole and in order. libzmq's sockets need a lock for that."""
    sender, (peer,), addresses = connected(kind, 1)
    lock = threading.Lock() if LIBRARY == "libzmq" else threading.Semaphore(4)

    def send(name):
        for number in range(COUNT):
            with lock:
                sender.send([name, b"%d" % number], addresses[0])

    names = [b"a", b"b", b"c", b"d"]
    running = [threading.Thread(target=send, args=[name]) for name in names]
    interval = sys.getswitchinterval()
    sys.setswitchinterval(1e-4)
    for thread in running:
        thread.start()
    for thread in running:
        thread.join()
    sys.setswitchinterval(interval)
    send_end(sender, addresses)
    messages = peer.receive_until_end()
    return [digest([frames for frames in messages if frames[0] == name]) for name in names]


def ctrl_c(kind):
    """No message is lost or repeated, except that the interrupted one may or may not have been sent."""
    sender, (peer,), addresses = connected(kind, 1)
    signal.signal(signal.SIGALRM, signal.default_int_handler)
    results = set()
    for attempt in range(1, 11):
        number = 0
        try:
            signal.setitimer(signal.ITIMER_REAL, attempt / 2000)
            while True:
                sender.send([b"%d" % number], addresses[0])
                number += 1
        except KeyboardInterrupt:
            send_end(sender, addresses)
        numbers = [int(frames[-1]) for frames in peer.receive_until_end()]
        results.add(numbers in ([*range(number)], [*range(number + 1)]))
    return [*results]


def end_program(how, endpoint):
    """Publish a burst, and end at once."""

    def publish():
        sender = Socket("XPub", sndhwm=0, linger=0 if how == "exit without linger" else -1)
        sender.raw.connect(endpoint)
        sender.receive()
        number = 0
        while number < 100 or len(sender.batch) < 10:
            sender.send([b"topic", b"%d" % number])
            number += 1
        sender.send([b"%d" % number, b"end"])
        if how == "term" and LIBRARY == "backend":
            sender.raw.close()
            context.term()
            os._exit(0)
        return sender

    if not how.startswith("child"):
        return publish()
    if how == "child after a burst":
        unheard = Socket("Pub")
        while not unheard.batch:
            unheard.send([b"topic", b""])
    child = multiprocessing.get_context("fork").Process(target=partial(_keep, publish))
    child.start()
    child.join()
    return None


def _keep(function):
    global context, kept
    if LIBRARY == "backend":
        context = zmq.Context()
    kept = function()


def run_all():
    kinds = [kind for kind in PEER_TYPES if LIBRARY == "blocking" or kind not in DRAFT_TYPES]
    scenarios = [
        *[(function, kind) for function in (mixed_messages, closing, last_message) for kind in kinds],
        *[(high_water_mark, kind, mark) for kind in ("Push", "Dealer", "Router") for mark in (1, 20, 2500)],
        *[(threads, kind) for kind in ("Push", "Pub", "Router")],
        *[(ctrl_c, kind) for kind in ("Push", "Pub")],
        (unknown_routes, False),
        (unknown_routes, True),
        (changing_subscriptions,),
        (raw_stream,),
    ]
    results = {}
    for function, *arguments in scenarios:
        before = batched_count
        result = function(*arguments)
        name = " ".join(map(str, [function.__name__, *arguments]))
        results[name] = {"result": result, "batched": batched_count - before}
    print(json.dumps(results), flush=True)
    os._exit(0)


if sys.argv[3:]:
    kept = globals()[sys.argv[3]](*sys.argv[4:])
else:
    run_all()
