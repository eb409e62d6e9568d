"""A broker: it passes each client's request to an idle worker.

    python examples/broker.py [CLIENTS WORKERS]      endpoints, by default tcp://127.0.0.1:5555 and :5556
    python examples/broker_worker.py [WORKERS]       as many as you like, before or after the broker
    python examples/broker_client.py [CLIENTS] [REQUEST]

A worker reports that it is idle by sending b"ready", and again with each reply. While all workers are busy, requests
fill the queues and clients wait. This backpressure bounds memory.
"""

import asyncio
import sys

import covey


async def broker(client_endpoint: str, worker_endpoint: str) -> None:
    # With router_mandatory, sending to a worker that has left raises NoRoute instead of dropping the request.
    async with covey.Router() as clients, covey.Router(router_mandatory=True) as workers:
        print("clients at", await clients.bind(client_endpoint), flush=True)
        print("workers at", await workers.bind(worker_endpoint), flush=True)
        free: asyncio.Queue[bytes] = asyncio.Queue()

        async def forward_requests() -> None:
            async for client, *request in clients:
                while True:
                    worker = await free.get()
                    try:
                        await workers.send_multipart([worker, client, *request])
                        break
                    except covey.NoRoute:
                        print(worker, "has left", flush=True)

        async def forward_replies() -> None:
            async for worker, *frames in workers:
                if frames != [b"ready"]:
                    await clients.send_multipart(frames)
                free.put_nowait(worker)

        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(forward_requests())
            tasks.create_task(forward_replies())


if __name__ == "__main__":
    endpoints = sys.argv[1:] or ["tcp://127.0.0.1:5555", "tcp://127.0.0.1:5556"]
    covey.run(broker(*endpoints))
