"""A request over TIPC, which addresses a service instead of a machine, and needs no IP.

    python examples/tipc_service.py serve
    python examples/tipc_service.py ask

Run them on one machine after `sudo modprobe tipc`, or on any two of a TIPC cluster (docs/sockets/tipc.md).
"""

import sys

import covey

SERVICE = "tipc://{5560,1}"


async def serve() -> None:
    async with covey.Rep() as rep:
        await rep.bind(SERVICE)
        async for request in rep:
            await rep.send(request.upper())


async def ask() -> None:
    async with covey.Req() as req:
        await req.connect(SERVICE)  # The request waits until some machine offers the service.
        await req.send(b"hello")
        print((await req.recv()).decode())


if __name__ == "__main__":
    if sys.argv[1:] not in (["serve"], ["ask"]):
        sys.exit("Give a role: python examples/tipc_service.py serve, and elsewhere the same with ask")
    covey.run(serve() if sys.argv[1] == "serve" else ask())
