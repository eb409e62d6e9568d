"""Proxies, which forward messages between two sockets."""

from __future__ import annotations

from typing import Any

import zmq

from .poll import zmq_poll


def proxy(frontend: Any, backend: Any, capture: Any = None) -> int:
    """Forward messages in both directions, with copies to `capture`, until the context terminates."""
    return _forward(frontend, backend, capture)


def device(device_type: int, frontend: Any, backend: Any = None) -> int:
    """Forward messages like `proxy`, ignoring the type. This is the libzmq 2 name, which pyzmq required until 26.3."""
    return _forward(frontend, frontend if backend is None else backend)


def proxy_steerable(frontend: Any, backend: Any, capture: Any = None, control: Any = None) -> int:
    """Forward messages as `proxy` does; `control` receives the commands PAUSE, RESUME and TERMINATE."""
    return _forward(frontend, backend, capture, control)


def monitored_queue(
    in_socket: Any, out_socket: Any, mon_socket: Any, in_prefix: bytes = b"in", out_prefix: bytes = b"out"
) -> int:
    """Forward messages, with copies to `mon_socket`. Each copy starts with a frame that gives its direction."""
    return _forward(in_socket, out_socket, mon_socket, prefixes=([bytes(in_prefix)], [bytes(out_prefix)]))


def _forward(
    front: Any,
    back: Any,
    capture: Any = None,
    control: Any = None,
    prefixes: tuple[list[bytes], list[bytes]] = ([], []),
) -> int:
    swaps_ids = bool(prefixes[0]) and front.type == back.type == zmq.ROUTER
    routes = {front: (back, prefixes[0])}
    if back is not front:
        routes[back] = (front, prefixes[1])
    is_paused = False
    while True:
        sources = [] if is_paused else [*routes]
        if control:
            sources.append(control)
        for source, _ in zmq_poll([(sock, zmq.POLLIN) for sock in sources]):
            if source is control:
                command = control.recv()
                if control.type == zmq.REP:
                    control.send(b"")
                if command == b"TERMINATE":
                    return 0
                if command == b"PAUSE":
                    is_paused = True
                elif command == b"RESUME":
                    is_paused = False
                continue
            target, prefix = routes[source]
            frames = source.recv_multipart()
            if swaps_ids:  # The target ROUTER expects its own peer's address first.
                frames[:2] = reversed(frames[:2])
            if capture is not None:
                capture.send_multipart([*prefix, *frames])
            target.send_multipart(frames)
