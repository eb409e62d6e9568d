"""A worker or a caller of any release: `mixed_farm.py ROLE NAME`. It uses only the public interface."""

import asyncio
import json
import sys
import time

import covey

SERVICES = ("waits", "blocks")
ROUND = 30


def report(**fields):
    print(json.dumps(fields), flush=True)


async def work(node):
    def begin(call):
        report(started=call.value[0])
        return [call.value[0], node.name, call.value[1]]

    async def waits(call):
        await asyncio.sleep(0.03)
        return begin(call)

    def blocks(call):
        time.sleep(0.03)
        return begin(call)

    async with node.serve("waits", waits, limit=1), node.serve("blocks", blocks):
        await asyncio.to_thread(sys.stdin.readline)
    report(done=True)


async def play_round(node, service, first):
    """Return the answers to `ROUND` calls, jobs and streams, whose numbers begin with `first`."""
    numbers = range(first, first + ROUND)
    requests = [[f"{node.name} {number}", bytes(100_000 * (number % 5 == 0))] for number in numbers]
    answers = await asyncio.gather(*[node.call(service, request, timeout=60) for request in requests[:15]])
    answers += [result.value async for result in node.map(service, requests[15:27], timeout=60)]
    answers += [await anext(node.stream(service, request, timeout=60)) for request in requests[27:]]
    assert sorted(label for label, _, _ in answers) == sorted(label for label, _ in requests)
    return answers


async def call(node):
    answers = []
    for service in SERVICES:
        await node.wait_for_service(service, 2, timeout=60)
        # A worker that is stalled, as while it imports its modules on a busy machine, rightly misses a whole round.
        workers = set()
        while len(workers) < 2:
            new = await play_round(node, service, first=len(answers))
            workers.update(worker for _, worker, _ in new)
            answers += new
    report(done=True, answers=[answer[:2] for answer in answers])


async def main(role, name):
    async with covey.Node(name) as node:
        report(source=covey.__file__)
        await (work if role == "worker" else call)(node)


asyncio.run(main(*sys.argv[1:]))
