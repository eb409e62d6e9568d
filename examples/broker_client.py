"""A client for `broker.py`: it sends one request, retries if there is no reply, and prints the reply."""

import asyncio
import sys

import covey

TIMEOUT = 2.0  # seconds


async def ask(broker: str, request: str) -> str:
    # If a worker dies, its request is lost: retry, and do not mistake a late reply for the new one.
    async with covey.Req(req_relaxed=True, req_correlate=True, linger=0) as client:
        await client.connect(broker)
        while True:
            await client.send(request.encode())
            try:
                async with asyncio.timeout(TIMEOUT):
                    return (await client.recv()).decode()
            except TimeoutError:
                print("no answer yet, asking again", file=sys.stderr)


if __name__ == "__main__":
    endpoint, text = [*sys.argv[1:], *["tcp://127.0.0.1:5555", "how warm is it?"][len(sys.argv) - 1 :]]
    print(covey.run(ask(endpoint, text)))
