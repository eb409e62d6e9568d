"""`covey doctor --answer`: the responder for a doctor on another host."""

import asyncio
import os
import socket
import time
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from functools import partial
from typing import Any

from covey.discovery.beacon.routes import Mode
from covey.endpoint import TcpAddress
from covey.errors import EndpointError, ProtocolError, as_resource_error
from covey.mesh.port_range import DEFAULT_PORTS, PortRange
from covey.messaging import Rep
from covey.tools.listening import OpenPort, bind_any, listening

from .beacon_listener import BeaconListener
from .connections import listen_on_node_port
from .echo import EchoServer
from .link_layer import own_macs
from .multicast import MulticastResponder
from .protocol import MAX_COUNT, MAX_MESSAGE, PORT, decode, encode, proof, uuids_in


async def answer(
    listener: BeaconListener,
    key: bytes | None,
    on_ready: Callable[[], None],
    ports: PortRange = DEFAULT_PORTS,
    pins: Sequence[str] = (),
) -> None:
    """Answer until cancelled.

    Args:
        key: the mesh's key for the purpose `doctor`; None without a secret.
        pins: the interfaces on which to accept connections; empty for all.

    Raises:
        ResourceError: a port is in use.
    """
    with as_resource_error(f"UDP port {PORT}"):
        udp = bind_any(socket.SOCK_DGRAM, PORT)
    with udp:
        has_ipv6 = udp.family == socket.AF_INET6
        async with (
            Rep(maxmsgsize=MAX_MESSAGE, ipv6=has_ipv6) as rep,
            listening(partial(_listen, rep), pins, PORT),
            listen_on_node_port(ports, pins=pins) as node_port,
            asyncio.TaskGroup() as tasks,
        ):
            echoes = EchoServer(udp)
            tasks.create_task(echoes.answer(), name="echoes")
            with closing(Responder(listener, key, echoes, node_port)) as responder:
                on_ready()
                while True:
                    request = await rep.recv_multipart()
                    reply = await responder.reply(request)
                    await rep.send(encode(reply))


async def _listen(rep: Rep, host: str | None, port: int) -> OpenPort:
    endpoint = await rep.bind(f"tcp://{TcpAddress(host or '*', port)}")

    async def unbind() -> None:
        with suppress(EndpointError):  # The first call for a link-local address closes it on all interfaces.
            await rep.unbind(endpoint)

    return OpenPort(port, unbind)


class Responder:
    """Handles requests from another doctor."""

    def __init__(
        self, listener: BeaconListener, key: bytes | None, echoes: EchoServer, node_port: int
    ) -> None:
        self._listener = listener
        self._key = key
        self._echoes = echoes
        self._node_port = node_port
        self._multicast = MulticastResponder(listener.interfaces)

    def close(self) -> None:
        """End a test that is still running."""
        self._multicast.close()

    async def reply(self, frames: list[bytes]) -> dict[str, Any]:
        """Return the reply to a request."""
        try:
            request = decode(frames[0])
            match request.get("do"):
                case "hello":
                    return self._hello(str(request.get("nonce"))[:64])
                case "listen":
                    for uuid in uuids_in(request):
                        self._listener.track_uuid(uuid)
                    return {}
                case "heard":
                    return {"heard": [self._listener.heard[uuid] for uuid in uuids_in(request)]}
                case "send":
                    return await self._send(request)
                case "join" | "multicast" | "leave":
                    return await self._multicast.reply(request)
                case "echoed":
                    return {"arrived": self._echoes.arrived[bytes.fromhex(str(request.get("series")))]}
        except (ProtocolError, ValueError, TypeError, OverflowError) as error:
            return {"error": str(error)}
        return {"error": "unknown request"}

    def _hello(self, nonce: str) -> dict[str, Any]:
        return {
            "nonce": os.urandom(16).hex(),
            "time": time.time(),
            "proof": proof(self._key, b"answer", nonce),
            "door": self._node_port,
            "links": sorted(own_macs()),
            "networks": [
                f"{interface.address}/{interface.prefix_length}" for interface in self._listener.interfaces
            ],
        }

    async def _send(self, request: dict[str, Any]) -> dict[str, Any]:
        uuids = uuids_in(request)
        kinds = [Mode(kind) for kind in request["uuids"]]
        count = min(int(request.get("count", 1)), MAX_COUNT)
        accepted = await self._listener.send(dict(zip(kinds, uuids, strict=True)), count)
        return {"sent": {mode.value: number for mode, number in accepted.items()}}
