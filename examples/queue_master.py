"""A work queue: it distributes numbers to workers and collects their squares.

    python examples/queue_worker.py &                as many as you like, before or after the master
    python examples/queue_worker.py &
    python examples/queue_master.py 2                starts when two workers are connected

docs/sockets/router.md explains it, and shows how to use it on several machines.
"""

import asyncio
import sys

import covey

COUNT = 20


async def distribute(tasks: covey.Push, workers: int) -> None:
    await tasks.wait_connected(workers)  # workers that connect later get only later tasks
    for number in range(COUNT):
        await tasks.send(str(number).encode())


async def master(
    workers: str = "1",
    task_endpoint: str = "tcp://127.0.0.1:5557",
    result_endpoint: str = "tcp://127.0.0.1:5558",
) -> None:
    async with covey.Push() as tasks, covey.Pull() as results:
        await tasks.bind(task_endpoint)
        await results.bind(result_endpoint)
        async with asyncio.TaskGroup() as group:
            group.create_task(distribute(tasks, int(workers)))
            for _ in range(COUNT):
                number, square, worker = await results.recv_multipart()
                print(f"{worker.decode()}: {number.decode()} squared is {square.decode()}", flush=True)


if __name__ == "__main__":
    covey.run(master(*sys.argv[1:]))
