"""A socket reports room and messages when libzmq does, and never splits a message that is sent frame by frame."""

import pytest

pytestmark = pytest.mark.needs("zmq")

_SLOW_PEER = """
context = zmq.Context()
context.linger = 0
def connected(kind):
    sender = context.socket(getattr(zmq, kind))
    peer = context.socket({"XPUB": zmq.SUB, "ROUTER": zmq.DEALER, "PUSH": zmq.PULL}[kind])
    sender.sndhwm = peer.rcvhwm = 10
    sender.sndbuf = peer.rcvbuf = 65536
    peer.rcvtimeo = 20_000
    peer.routing_id = b"head"
    if kind == "XPUB":
        sender.xpub_nodrop = True
        peer.subscribe(b"head")
    elif kind == "ROUTER":
        sender.router_mandatory = True
    peer.connect(f"tcp://127.0.0.1:{sender.bind_to_random_port('tcp://127.0.0.1')}")
    if kind == "ROUTER":
        peer.send(b"")
    if kind == "PUSH":
        sender.poll(20_000, zmq.POLLOUT)
    else:
        sender.recv_multipart()
    return sender, peer
"""


@pytest.mark.parametrize("kind", ["XPUB", "ROUTER", "PUSH"])
@pytest.mark.parametrize(("flags", "timeout"), [("zmq.DONTWAIT", -1), ("0", 20)])
def test_a_full_queue_refuses_only_the_first_frame(backend, kind, flags, timeout):
    program = f"""
    sender, peer = connected("{kind}")
    sender.sndtimeo = {timeout}
    for count in range(10_000):
        try:
            sender.send(b"head", zmq.SNDMORE | {flags})
        except zmq.Again:
            break
        sender.send(b"%10000d" % count, {flags})
    print(count < 9999, [int(peer.recv_multipart()[-1]) for _ in range(count)] == [*range(count)])
    context.destroy()
    """
    assert backend.run(_SLOW_PEER, program) == "True True"


def test_a_message_whose_peer_leaves_between_its_frames_stays_whole(on_covey):
    program = """
    sender, peer = connected("PUSH")
    sender.send(b"head", zmq.SNDMORE | zmq.DONTWAIT)
    peer.close()
    while sender.get(zmq.EVENTS):
        time.sleep(0.001)
    sender.send(b"body", zmq.DONTWAIT)
    successor = context.socket(zmq.PULL)
    successor.connect(sender.last_endpoint)
    print(successor.recv_multipart())
    context.destroy()
    """
    assert on_covey.run(_SLOW_PEER, program) == "[b'head', b'body']"


def test_an_asyncio_send_on_a_mandatory_router_waits_for_its_only_peer(backend):
    program = """
    import asyncio, zmq.asyncio
    sender, peer = connected("ROUTER")
    async def main():
        router = zmq.asyncio.Socket.from_socket(sender)
        count = 1
        while (sending := router.send_multipart([b"head", bytes(10_000)])).done():
            await sending
            count += 1
        await asyncio.gather(sending, asyncio.to_thread(lambda: [peer.recv() for _ in range(count)]))
        router.close()
    asyncio.run(main())
    with context.socket(zmq.ROUTER) as lonely:
        before = lonely.get(zmq.EVENTS)
        lonely.router_mandatory = True
        print(before, lonely.get(zmq.EVENTS))
    context.destroy()
    """
    assert backend.run(_SLOW_PEER, program) == "2 0"


@pytest.mark.parametrize(
    "has_message",
    ["sink.poll(0)", "sink.poll(1)", "sink.get(zmq.EVENTS)", "poller.poll(0)"],
)
def test_all_that_a_finished_thread_has_sent_over_inproc_can_be_received_without_waiting(
    backend, has_message
):
    program = f"""
    with zmq.Context() as context:
        for number, (count, size) in enumerate([(1800, 1), (100, 20_000), (2, 5_000_000)]):
            source, sink, idle = map(context.socket, (zmq.PUSH, zmq.PULL, zmq.PULL))
            source.sndbuf = 65536
            sink.bind(f"inproc://{{number}}")
            source.connect(f"inproc://{{number}}")
            poller = zmq.Poller()
            for socket in (sink, idle):
                poller.register(socket, zmq.POLLIN)
            thread = threading.Thread(target=lambda: [source.send_multipart([b"", bytes(size)]) for _ in range(count)])
            thread.start()
            thread.join()
            while {has_message}:
                sink.recv_multipart(zmq.NOBLOCK)
                count -= 1
            print(count)
            for socket in (source, sink, idle):
                socket.close(0)
    """
    assert backend.run(program).split() == ["0"] * 3


def test_a_poller_with_the_default_flags_reads_the_reply_itself(on_covey):
    program = """
    with zmq.Context() as context, context.socket(zmq.DEALER) as client, context.socket(zmq.DEALER) as server:
        client.connect(f"tcp://127.0.0.1:{server.bind_to_random_port('tcp://127.0.0.1')}")
        client.send(b"request")
        server.recv()
        poller = zmq.Poller()
        poller.register(client)
        loop = client.core.loop
        loop.begin_poll()  # This keeps the helper thread out.
        server.send(b"reply")
        deadline = time.monotonic() + 20
        while not poller.poll(1000)[0][1] & zmq.POLLIN:
            assert time.monotonic() < deadline
        loop.end_poll()
        print(client.recv(zmq.NOBLOCK))
    """
    assert on_covey.run(program) == "b'reply'"
