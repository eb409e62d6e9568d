"""A worker for `broker.py`: it reports that it is ready, then returns each request in upper case."""

import sys

import covey


async def work(broker: str) -> None:
    # With this linger, Ctrl-C waits at most a second for a broker that is down.
    async with covey.Dealer(linger=1000) as worker:
        await worker.connect(broker)
        await worker.send(b"ready")
        async for *envelope, request in worker:
            print("asked:", request.decode(), flush=True)
            await worker.send_multipart([*envelope, request.upper()])


if __name__ == "__main__":
    covey.run(work(*sys.argv[1:] or ["tcp://127.0.0.1:5556"]))
