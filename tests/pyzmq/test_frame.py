"""Frames: the bytes that are sent for arrays, and the properties of a sender."""

import pytest

from tests.marks import linux_only

pytestmark = pytest.mark.needs("zmq")


def test_an_array_is_sent_as_it_lies_in_memory(backend) -> None:
    program = """
        import asyncio, numpy, zmq.asyncio

        async def send_with_asyncio(array):
            shadow = zmq.asyncio.Socket.from_socket(sender)
            await shadow.send(array)

        ways = {
            "send": lambda array: sender.send(array),
            "without a copy": lambda array: sender.send(array, copy=False),
            "frame": lambda array: sender.send(zmq.Frame(array)),
            "frame without a copy": lambda array: sender.send(zmq.Frame(array, copy=False), copy=False),
            "asyncio": lambda array: asyncio.run(send_with_asyncio(array)),
        }
        with zmq.Context() as context, context.socket(zmq.PAIR) as sender, context.socket(zmq.PAIR) as receiver:
            sender.bind("inproc://arrays")
            receiver.connect("inproc://arrays")
            for dtype in ("int64", "datetime64[ns]", "timedelta64[s]"):
                memory = numpy.arange(24).astype(dtype)
                for order in "CF":
                    array = memory.reshape((2, 3, 4), order=order)
                    for name, send in ways.items():
                        if name == "without a copy" and dtype != "int64":
                            continue  # pyzmq's own backend refuses this combination.
                        send(array)
                        assert receiver.recv() == memory.tobytes(), (dtype, order, name)
            memory = numpy.arange(6)
            matrix = memory.reshape((2, 3), order="F")
            sender.send_multipart([matrix, memoryview(matrix)])
            print(receiver.recv_multipart() == [memory.tobytes()] * 2)
    """
    assert backend.run(program) == "True"


@linux_only("it uses several loopback addresses")
@pytest.mark.parametrize("kinds", ["PULL, zmq.PUSH", "ROUTER, zmq.DEALER", "SUB, zmq.XPUB"])
def test_each_frame_knows_the_address_of_its_sender(backend, kinds: str) -> None:
    program = """
        import random
        chance = random.Random(1)
        context = zmq.Context()
        receiver = context.socket(receiving)
        if receiving == zmq.SUB:
            receiver.subscribe(b"")
        port = receiver.bind_to_random_port("tcp://127.0.0.1")
        senders = {f"127.0.0.{number}": context.socket(sending) for number in (2, 3, 4)}
        for address, sender in senders.items():
            sender.connect(f"tcp://{address}:0;127.0.0.1:{port}")
            while sending == zmq.XPUB and not sender.poll(10):
                receiver.poll(0)
        checked = 0
        for _ in range(20):
            addresses = chance.choices([*senders], k=chance.choice([1, 5, 300]))
            for address in addresses:
                senders[address].send_multipart([b"head", address.encode()])
            for _ in addresses:
                if chance.random() < 0.5:
                    receiver.poll()
                if chance.random() < 0.3:
                    receiver.recv_multipart()
                    continue
                receiver.recv(copy=chance.random() < 0.5)
                frame = receiver.recv_multipart(copy=False)[-1]
                assert frame["Peer-Address"] == frame.bytes.decode()
                checked += 1
        print(checked > 100)
        context.destroy(0)
    """
    assert backend.run(f"receiving, sending = zmq.{kinds}", program) == "True"


@linux_only("it uses several loopback addresses")
def test_requests_and_replies_know_the_address_of_their_sender(backend) -> None:
    program = """
        context = zmq.Context()
        server, client = context.socket(zmq.REP), context.socket(zmq.REQ)
        port = server.bind_to_random_port("tcp://0.0.0.0")
        for number in (2, 4):
            there, here = f"127.0.0.{number}", f"127.0.0.{number + 1}"
            client.connect(f"tcp://{here}:0;{there}:{port}")
            for parts in ([b"one"], [b"one"], [b"one", b"two"]) * 3:
                client.send_multipart(parts)
                assert server.recv_multipart(copy=False)[-1]["Peer-Address"] == here
                server.send_multipart(parts)
                assert client.recv_multipart(copy=False)[-1]["Peer-Address"] == there
            client.disconnect(f"tcp://{here}:0;{there}:{port}")
        context.destroy(0)
        print("done")
    """
    assert backend.run(program) == "done"


def test_only_the_properties_that_apply_exist(backend) -> None:
    program = """
        for endpoint in ("ipc://*", "inproc://jobs"):
            with zmq.Context() as context, context.socket(zmq.PULL) as pull, context.socket(zmq.PUSH) as push:
                pull.bind(endpoint)
                push.connect(pull.last_endpoint.decode())
                push.send(b"job")
                frame = pull.recv(copy=False)
                for name in ("Peer-Address", "User-Id"):
                    try:
                        print(frame[name] == f"localhost:{os.getuid()}:{os.getgid()}:{os.getpid()}")
                    except zmq.ZMQError:
                        print(None)
    """
    assert backend.run(program).split() == ["True", "None", "None", "None"]
