"""The fast versions of pyzmq's methods behave like the originals."""

import pytest

pytestmark = pytest.mark.needs("zmq")


def test_frames_that_are_sent_one_by_one_stay_together_in_a_burst(backend):
    program = """
    with zmq.Context() as context, context.socket(zmq.PUSH) as push, context.socket(zmq.PULL) as pull:
        push.sndhwm = 0
        push.connect(f"tcp://127.0.0.1:{pull.bind_to_random_port('tcp://127.0.0.1')}")
        for number in range(4000):
            push.send(b"head", zmq.SNDMORE | (zmq.DONTWAIT if number % 2 else 0))
            if number % 3:
                push.send(b"%d" % number)
            else:
                push.send_multipart((b"%d" % number,))
        print([pull.recv_multipart() for _ in range(4000)] == [[b"head", b"%d" % n] for n in range(4000)])
    """
    assert backend.run(program) == "True"


@pytest.mark.parametrize(("kind", "peer_kind"), [("PUSH", "PULL"), ("REQ", "REP")])
def test_each_tracked_message_of_a_burst_has_a_tracker(backend, kind, peer_kind):
    program = f"""
    with zmq.Context() as context, context.socket(zmq.{kind}) as sender, context.socket(zmq.{peer_kind}) as peer:
        sender.sndhwm = sender.linger = 0
        sender.connect(f"tcp://127.0.0.1:{{peer.bind_to_random_port('tcp://127.0.0.1')}}")
        trackers = []
        for _ in range(4000):
            trackers.append(sender.send(b"small", copy=False, track=True))
            if sender.type == zmq.REQ:
                peer.send(peer.recv())
                sender.recv()
        print(trackers.count(None))
    """
    assert backend.run(program).split() == ["0"]


def test_messages_that_were_read_ahead_are_dropped_with_their_subscription(backend):
    program = """
    with zmq.Context() as context, context.socket(zmq.XPUB) as pub, context.socket(zmq.SUB) as sub:
        sub.connect(f"tcp://127.0.0.1:{pub.bind_to_random_port('tcp://127.0.0.1')}")
        for topic in (b"a", b"b"):
            sub.subscribe(topic)
            pub.recv()
        for number in range(100):
            pub.send_multipart([b"a" if number % 2 else b"b", b"%d" % number])
        time.sleep(0.2)
        sub.recv_multipart()
        sub.unsubscribe(b"a")
        print([int(sub.recv_multipart()[1]) for _ in range(49)] == [*range(2, 100, 2)])
    """
    assert backend.run(program) == "True"


@pytest.mark.parametrize("mark", [0, 10, 1000])
def test_an_asyncio_router_answers_a_burst_in_order(backend, mark):
    program = f"""
    import asyncio, zmq.asyncio
    async def answer(router):
        for _ in range(3000):
            await router.send_multipart(await router.recv_multipart())
    async def ask(dealer):
        for number in range(3000):
            await dealer.send_multipart([b"", b"%d" % number], copy=number % 500 > 0)
    async def main():
        with context.socket(zmq.ROUTER) as router, context.socket(zmq.DEALER) as dealer:
            router.sndhwm = 0
            router.router_mandatory = True
            dealer.sndhwm = {mark}
            dealer.connect(f"tcp://127.0.0.1:{{router.bind_to_random_port('tcp://127.0.0.1')}}")
            running = asyncio.gather(answer(router), ask(dealer))
            for number in range(3000):
                frames = await dealer.recv_multipart() if number % 2 else [await dealer.recv(), await dealer.recv()]
                assert frames == [b"", b"%d" % number]
            await running
            sending = router.send_multipart([b"nobody", b""])
            print(sending.exception().errno == errno.EHOSTUNREACH)
    with zmq.asyncio.Context() as context:
        asyncio.run(main())
    """
    assert backend.run(program) == "True"


def test_an_asyncio_send_that_waits_for_room_is_not_overtaken(backend):
    program = """
    import asyncio, zmq.asyncio
    async def main():
        with context.socket(zmq.PUSH) as push, context.socket(zmq.PULL) as pull:
            port = push.bind_to_random_port("tcp://127.0.0.1")
            first = push.send_multipart([b"1", b""])
            print(first.done())
            pull.connect(f"tcp://127.0.0.1:{port}")
            while not push.get(zmq.EVENTS):
                time.sleep(0.01)
            await push.send_multipart([b"2", b""])
            print([(await pull.recv_multipart())[0] for _ in range(2)])
    with zmq.asyncio.Context() as context:
        asyncio.run(main())
    """
    assert backend.run(program).splitlines() == ["False", "[b'1', b'2']"]


def test_a_manual_subscription_applies_to_the_sender_of_the_last_received_one(backend):
    program = """
    with zmq.Context() as context:
        pub = context.socket(zmq.XPUB)
        pub.xpub_manual = True
        pub.bind("inproc://feed")
        subs = {topic: context.socket(zmq.SUB) for topic in (b"a", b"b")}
        for topic, sub in subs.items():
            sub.rcvtimeo = 20_000
            sub.connect("inproc://feed")
            sub.subscribe(topic)
        pub.get(zmq.EVENTS)
        for _ in subs:
            pub.subscribe(pub.recv()[1:])
        for topic in subs:
            pub.send(topic)
        print([sub.recv() for sub in subs.values()])
        context.destroy(0)
    """
    assert backend.run(program) == "[b'a', b'b']"


def test_a_temporary_shadow_sends_and_receives(backend):
    program = """
    import asyncio, zmq.asyncio
    async def use_asyncio(push, pull):
        arrival = zmq.asyncio.Socket.from_socket(pull).recv_multipart()
        await zmq.asyncio.Socket.from_socket(push).send(bytearray(b"second"))
        return await arrival
    with zmq.Context() as context, context.socket(zmq.PUSH) as push, context.socket(zmq.PULL) as pull:
        pull.bind("inproc://shadows")
        push.connect("inproc://shadows")
        zmq.Socket.shadow(push).send(bytearray(b"first"))
        print(zmq.Socket.shadow(pull).recv(), asyncio.run(use_asyncio(push, pull)))
    """
    assert backend.run(program) == "b'first' [b'second']"
