"""A worker for `queue_master.py`: squares numbers, slowly."""

import asyncio
import os
import sys

import covey


async def work(
    task_endpoint: str = "tcp://127.0.0.1:5557", result_endpoint: str = "tcp://127.0.0.1:5558"
) -> None:
    name = f"worker {os.getpid()}".encode()
    async with covey.Pull() as tasks, covey.Push(linger=1000) as results:
        await tasks.connect(task_endpoint)
        await results.connect(result_endpoint)
        async for task in tasks:
            await asyncio.sleep(0.1)
            await results.send_multipart([task, str(int(task) ** 2).encode(), name])


if __name__ == "__main__":
    covey.run(work(*sys.argv[1:]))
