"""A worker for `broker.py`: it reports that it is ready, then returns each request in upper case."""

import sys

import covey


async def work(broker: str) -> None:
    # hello_msg is sent on every connection, so a broker that has restarted learns of this worker again.
    # With this linger, Ctrl-C waits at most a second for a broker that is down.
    async with covey.Dealer(hello_msg=b"ready", linger=1000) as worker:
        await worker.connect(broker)
        async for *envelope, request in worker:
            print("asked:", request.decode(), flush=True)
            await worker.send_multipart([*envelope, request.upper()])


if __name__ == "__main__":
    covey.run(work(*sys.argv[1:] or ["tcp://127.0.0.1:5556"]))
