"""An instrument that offers its port with a few properties; `controller.py` lists all instruments on the LAN.

    python examples/instrument.py scope-1 DS1054
    python examples/controller.py

The instrument is busy while a client is connected, as with `nc ADDRESS PORT`. The mesh is open, so the programs find
each other on any LAN without pairing. "Ship a device" in docs/discovery.md explains these choices.
"""

import asyncio
import socket
import sys

import covey


async def main(serial, model):
    clients = set()
    changed = asyncio.Event()

    async def serve(reader, writer):
        """Answer every line with the instrument's identity. Your own protocol goes here."""
        clients.add(writer)
        changed.set()
        try:
            while await reader.readline():
                writer.write(f"{model},{serial}\n".encode())
                await writer.drain()
        except ConnectionError, ValueError:
            pass  # The client has vanished, or its line is too long.
        finally:
            writer.close()
            clients.remove(writer)
            changed.set()

    def properties():
        return [f"serial={serial}", f"model={model}", f"state={'busy' if clients else 'idle'}"]

    # Any free port will do, since it is discovered. IPv6 reaches the instrument even if its IPv4 address is wrong.
    listener = socket.create_server(("::", 0), family=socket.AF_INET6, dualstack_ipv6=True)
    port = listener.getsockname()[1]
    await asyncio.start_server(serve, sock=listener)
    async with (
        covey.Node(serial, mesh="acme-instruments", trust="open") as node,
        node.offer("instrument", port, tags=properties(), advertise="_acme._tcp") as offer,
    ):
        while True:
            await changed.wait()
            changed.clear()
            await offer.set_tags(properties())


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(
            "Give the instrument a serial number and a model, as in: python examples/instrument.py scope-1 DS1054"
        )
    covey.run(main(*sys.argv[1:]))
