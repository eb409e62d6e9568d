"""Adapters that hide the differences between socket implementations, so that each case is written once.

Cases call the sockets directly, which keeps wrappers out of the measurement: `send`, `recv`, `send_multipart`
and `recv_multipart` have the same names everywhere. For blocking implementations, the cases module is
compiled a second time without `async` and `await`.
"""

import ast
import asyncio
import inspect
import threading
from collections.abc import Callable
from types import ModuleType
from typing import Any

from covey.util import timers

from .spec import BLOCKING, PYZMQ, WorkerSpec

_CLASSES = {"xpub": "XPub", "xsub": "XSub"}
"""Class names that are not simply the capitalized socket type."""


class CoveySockets:
    """Opens covey's asyncio sockets through the public API."""

    def new_keys(self) -> tuple[str, str]:
        """Return a new CURVE key pair in Z85: the public key, then the secret key."""
        from covey import CurveKeys

        keys = CurveKeys.generate()
        return keys.public, keys.secret

    def open(self, kind: str, **options: Any) -> Any:
        """Open a socket, given its type in lower case, such as `push`."""
        import covey

        return getattr(covey, _CLASSES.get(kind, kind.capitalize()))(linger=0, **options)

    def open_unlimited(self, kind: str) -> Any:
        """Open a socket without high-water marks."""
        return self.open(kind, sndhwm=0, rcvhwm=0)

    def open_secure(self, kind: str, mechanism: str, keys: tuple[str, str], server_key: str = "") -> Any:
        """Open a socket with `curve`, `noise` or no security; it is the server unless `server_key` is given."""
        import covey

        if not mechanism:
            return self.open(kind)
        pair = covey.CurveKeys(*keys)
        servers = {"curve": covey.CurveServer, "noise": covey.NoiseServer}
        clients = {"curve": covey.CurveClient, "noise": covey.NoiseClient}
        security = clients[mechanism](pair, server_key) if server_key else servers[mechanism](pair)
        return self.open(kind, security=security)

    def subscribe(self, sock: Any, prefix: bytes) -> None:
        """Subscribe a SUB socket."""
        sock.subscribe(prefix)

    async def bind(self, sock: Any, endpoint: str) -> str:
        """Bind, and return the resolved endpoint."""
        resolved: str = await sock.bind(endpoint)
        return resolved

    async def connect(self, sock: Any, endpoint: str) -> None:
        """Start connecting."""
        await sock.connect(endpoint)

    async def try_receive(self, sock: Any, seconds: float) -> bool:
        """Receive a message; return whether one arrived in time."""
        try:
            async with timers.timeout(seconds):
                await sock.recv()
        except TimeoutError:
            return False
        return True

    def run_concurrently(self, function: Callable[..., Any], *arguments: Any) -> None:
        """Run a function concurrently: as a task, or in a thread if calls block."""
        self._task = asyncio.create_task(function(*arguments))


class BlockingSockets(CoveySockets):
    """Opens the sockets of `covey.blocking`."""

    def open(self, kind: str, **options: Any) -> Any:
        import covey.blocking

        return getattr(covey.blocking, _CLASSES.get(kind, kind.capitalize()))(linger=0, **options)

    def bind(self, sock: Any, endpoint: str) -> Any:
        return sock.bind(endpoint)

    def connect(self, sock: Any, endpoint: str) -> Any:
        sock.connect(endpoint)


class ZmqSockets:
    """Opens pyzmq's blocking sockets."""

    def __init__(self) -> None:
        self._context = self._new_context()
        self._context.max_sockets = 20_000

    def _new_context(self) -> Any:
        import zmq

        return zmq.Context()

    def new_keys(self) -> tuple[str, str]:
        import zmq

        public, secret = zmq.curve_keypair()
        return public.decode(), secret.decode()

    def open(self, kind: str) -> Any:
        """Open a socket with default options, given its type in lower case."""
        import zmq

        sock = self._context.socket(getattr(zmq, kind.upper()))
        sock.linger = 0
        return sock

    def open_unlimited(self, kind: str) -> Any:
        sock = self.open(kind)
        sock.set_hwm(0)
        return sock

    def open_secure(self, kind: str, _mechanism: str, keys: tuple[str, str], server_key: str = "") -> Any:
        """Open a CURVE socket; it is the server unless `server_key` is given."""
        sock = self.open(kind)
        public, secret = keys
        sock.curve_publickey = public.encode()
        sock.curve_secretkey = secret.encode()
        if server_key:
            sock.curve_serverkey = server_key.encode()
        else:
            sock.curve_server = True
        return sock

    def subscribe(self, sock: Any, prefix: bytes) -> None:
        sock.subscribe(prefix)

    def bind(self, sock: Any, endpoint: str) -> Any:
        sock.bind(endpoint)
        return sock.last_endpoint.rstrip(b"\0").decode()

    def connect(self, sock: Any, endpoint: str) -> Any:
        sock.connect(endpoint)

    def try_receive(self, sock: Any, seconds: float) -> Any:
        return bool(sock.poll(seconds * 1000)) and sock.recv() is not None

    def run_concurrently(self, function: Callable[..., Any], *arguments: Any) -> None:
        """Run a function in a thread."""
        threading.Thread(target=function, args=arguments, daemon=True).start()


class ZmqAsyncio(ZmqSockets):
    """Opens the sockets of zmq.asyncio."""

    def _new_context(self) -> Any:
        import zmq.asyncio

        return zmq.asyncio.Context()

    async def bind(self, sock: Any, endpoint: str) -> Any:
        return super().bind(sock, endpoint)

    async def connect(self, sock: Any, endpoint: str) -> Any:
        super().connect(sock, endpoint)

    async def try_receive(self, sock: Any, seconds: float) -> Any:
        return bool(await sock.poll(seconds * 1000)) and await sock.recv() is not None

    def run_concurrently(self, function: Callable[..., Any], *arguments: Any) -> None:
        self._task = asyncio.create_task(function(*arguments))


def sockets_for(spec: WorkerSpec) -> Any:
    """Return the adapter for the spec's implementation."""
    if spec.implementation not in PYZMQ:
        return BlockingSockets() if spec.implementation in BLOCKING else CoveySockets()
    if spec.implementation == "covey.pyzmq":
        import covey.pyzmq

        covey.pyzmq.install()
    return ZmqSockets() if spec.implementation in BLOCKING else ZmqAsyncio()


def without_await(module: ModuleType) -> ModuleType:
    """Return a copy of a module with blocking functions in place of coroutines."""
    tree = ast.fix_missing_locations(_WithoutAwait().visit(ast.parse(inspect.getsource(module))))
    copy = ModuleType(module.__name__)
    copy.__package__ = module.__package__
    exec(compile(tree, str(module.__file__), "exec"), vars(copy))
    return copy


class _WithoutAwait(ast.NodeTransformer):
    def visit_AsyncFunctionDef(self, node: ast.AsyncFunctionDef) -> ast.AST:
        self.generic_visit(node)
        fields = {name: getattr(node, name) for name in node._fields}
        return ast.copy_location(ast.FunctionDef(**fields), node)

    def visit_Await(self, node: ast.Await) -> ast.AST:
        return self.visit(node.value)  # type: ignore[no-any-return]
