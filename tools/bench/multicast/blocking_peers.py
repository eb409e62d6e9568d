"""Blocking peers: libzmq over OpenPGM, and LCM over UDP multicast. Runs under any Python that has them."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Sequence
from typing import Any

from .stream import GROUP, MAX_BATCH, PORT, Observer, Pacer, PeerSpec, batches, print_json, stamped

ZMQ_BUFFER = 4 << 20
"""Receive buffer size; with the default, most of a burst is lost."""
ZMQ_RATE = 1_000_000
"""In kbit/s; the setting that was fastest in tests."""
LCM_ADDRESS = "udpm://239.255.76.67:7667?ttl=1&recv_buf_size=4194304"
CHANNEL = "bench"
POLL_MS = 100


def receive(spec: PeerSpec) -> None:
    """Subscribe, and measure the stream."""
    receive_batch = _zmq_receiver(spec) if spec.implementation == "libzmq" else _lcm_receiver()
    print_json(ready=True)
    observer = Observer(spec)
    while not observer.is_done:
        if messages := receive_batch():
            observer.record(messages)
        else:
            observer.check_stalled()
    print_json(result=observer.result())


def send(spec: PeerSpec) -> None:
    """Publish until killed."""
    send_one = _zmq_sender(spec) if spec.implementation == "libzmq" else _lcm_sender()
    print_json(ready=True)
    sys.stdin.readline()
    if not spec.rate:
        for batch in batches(spec.size):
            for message in batch:
                send_one(message)
    pacer = Pacer(spec)
    while True:
        for _ in range(pacer.due()):
            send_one(stamped(pacer.sent, spec.size))
            pacer.sent += 1
        time.sleep(spec.tick)


def _open_zmq(spec: PeerSpec, kind: str) -> Any:
    import zmq

    sock: Any = zmq.Context.instance().socket(getattr(zmq, kind))
    sock.linger = 0
    sock.setsockopt(zmq.RATE, ZMQ_RATE)
    sock.setsockopt(zmq.RECOVERY_IVL, 10_000 if spec.is_lossy else 1000)
    sock.setsockopt(zmq.RCVBUF, ZMQ_BUFFER)
    return sock


def _zmq_receiver(spec: PeerSpec) -> Callable[[], Sequence[bytes]]:
    import zmq

    sock = _open_zmq(spec, "SUB")
    sock.rcvhwm = 0
    sock.subscribe(b"")
    sock.connect(f"epgm://{spec.address};{GROUP}:{PORT}")
    receive_now = sock.recv

    def receive_batch() -> list[bytes]:
        messages: list[bytes] = []
        if sock.poll(POLL_MS):
            try:
                for _ in range(MAX_BATCH):
                    messages.append(receive_now(zmq.DONTWAIT))  # noqa: PERF401 -- keep those before an error
            except zmq.Again:
                pass
        return messages

    return receive_batch


def _zmq_sender(spec: PeerSpec) -> Callable[[bytes], object]:
    import zmq

    sock = _open_zmq(spec, "XPUB")
    sock.setsockopt(zmq.XPUB_NODROP, 1)
    sock.bind(f"epgm://{spec.address};{GROUP}:{PORT}")
    send_one: Callable[[bytes], object] = sock.send
    return send_one


def _lcm_receiver() -> Callable[[], Sequence[bytes]]:
    import lcm

    client = lcm.LCM(LCM_ADDRESS)
    messages = list[bytes]()
    subscription = client.subscribe(CHANNEL, lambda _channel, data: messages.append(data))
    subscription.set_queue_capacity(0)

    def receive_batch() -> list[bytes]:
        messages.clear()
        client.handle_timeout(POLL_MS)
        return messages

    return receive_batch


def _lcm_sender() -> Callable[[bytes], object]:
    """Return a function that publishes over LCM, which does not repair losses."""
    import lcm

    client = lcm.LCM(LCM_ADDRESS)
    return lambda message: client.publish(CHANNEL, message)
