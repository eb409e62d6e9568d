"""Programs and commands wait for one that blocks its event loop. The simulator has the other operations and times."""

import sys

import pytest

pytestmark = pytest.mark.lan
COVEY = [sys.executable, "-m", "covey"]

WORKER = """
import asyncio, sys, covey

async def main():
    async with covey.Node("worker") as node, node.serve("double", lambda call: 2 * call.value):
        async with node.offer("web", 8080, check="none"), node.subscribe("jobs/") as messages:
            events = node.events()
            print("computing", flush=True)
            sys.stdin.readline()
            print("got", (await messages.next()).value, flush=True)
            async for event in events:
                if isinstance(event, covey.Whisper):
                    print("got", event.frames[0].decode(), flush=True)

asyncio.run(main())
"""
JOB = """
import asyncio, sys, covey

async def main():
    async with covey.Node("job") as node:
        if sys.argv[1] == "publish":
            await node.publish("jobs/done", "one")
        elif sys.argv[1] == "whisper":
            print("started", flush=True)
            await node.whisper("worker", b"psst")
        else:
            try:
                await node.call("double", 4, timeout=5)
            except covey.CallTimeout as error:
                print(error, flush=True)
            print("doubled", await node.call("double", 4, timeout=60), flush=True)
            print("port", (await node.find("web", timeout=60))[0].port, flush=True)

asyncio.run(main())
"""
BLOCKING_JOB = (
    JOB.replace("sys, covey", "sys, covey.blocking as covey")
    .replace("asyncio.run(main())", "main()")
    .replace("async ", "")
    .replace("await ", "")
)


@pytest.mark.parametrize("has_third", [False, True], ids=["two nodes", "three nodes"])
@pytest.mark.parametrize("job", [JOB, BLOCKING_JOB], ids=["asyncio", "blocking"])
async def test_a_program_that_computes_is_late_but_loses_nothing(lan, job, has_third):
    server, client = lan(hosts=2).hosts
    worker = await server.start([sys.executable, "-c", WORKER])
    await worker.read_until("computing")
    if has_third:
        await client.start([*COVEY, "sub", "unrelated"])
    # Standard error says when the publisher has begun to wait.
    publisher, whisperer, caller = [
        await client.start(["sh", "-c", 'exec "$@" 2>&1', "sh", sys.executable, "-c", job, operation])
        for operation in ("publish", "whisper", "call")
    ]
    await publisher.read_until("waiting for 'worker'")
    await whisperer.read_until("started")
    await caller.read_until("busy or suspended")
    peers = await client.run(["sh", "-c", 'exec "$@" 2>&1', "sh", *COVEY, "peers"])
    assert "'worker' is busy or suspended" in peers.output

    await worker.write("\n")
    await worker.read_until("got one")
    await worker.read_until("got psst")
    await caller.read_until("doubled 8")
    await caller.read_until("port 8080")
    assert [await program.wait() for program in (publisher, whisperer, caller)] == [0, 0, 0]
