"""The bytes that are sent for objects with the buffer protocol."""

from __future__ import annotations

import pytest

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
