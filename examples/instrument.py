"""An instrument that offers its port with a few properties; `controller.py` lists all instruments on the LAN.

    python examples/instrument.py scope-1 DS1054
    python examples/controller.py

The instrument is busy while a client is connected, as with `nc ADDRESS PORT`. To run these programs on several
machines, pair those with `covey invite` and `covey join CODE`.
"""

import asyncio
import sys

import covey


async def main(name, model):
    clients = set()
    changed = asyncio.Event()

    async def serve(reader, writer):
        """Answer every line with the instrument's identity. Your own protocol goes here."""
        clients.add(writer)
        changed.set()
        try:
            while await reader.readline():
                writer.write(f"{model},{name}\n".encode())
                await writer.drain()
        except ConnectionError, ValueError:
            pass  # The client has vanished, or its line is too long.
        finally:
            writer.close()
            clients.remove(writer)
            changed.set()

    def properties():
        return [f"name={name}", f"model={model}", f"state={'busy' if clients else 'idle'}"]

    server = await asyncio.start_server(serve, "0.0.0.0", 0)  # Any free port will do, since it is discovered.
    port = server.sockets[0].getsockname()[1]
    async with covey.Node(name) as node, node.offer("instrument", port, tags=properties()) as offer:
        while True:
            await changed.wait()
            changed.clear()
            await offer.set_tags(properties())


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(
            "Give the instrument a name and a model, as in: python examples/instrument.py scope-1 DS1054"
        )
    covey.run(main(*sys.argv[1:]))
