"""Fixtures that start nodes in this process or in subprocesses, and stop them after the test."""

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack
from typing import Any

import pytest

from covey.mesh import Node
from covey.security.secret import Secret
from tests.mesh.remote import RemoteNode
from tests.mesh.timings import with_timings
from tests.modes import open_without_secret

__all__: list[str] = []

RemoteFactory = Callable[..., Awaitable[RemoteNode]]
"""`await remote("name", host, "mesh=lab", "secret=FILE")` starts a node and waits until it is running."""


@pytest.fixture(params=["open", "secret"])
def secret(request: pytest.FixtureRequest) -> Secret | None:
    return Secret.generate() if request.param == "secret" else None


@pytest.fixture
def timings() -> dict[str, float]:
    """Fields of `Timings` for the nodes that `enter` creates from now on."""
    return {}


@pytest.fixture
def unhurried(timings: dict[str, float]) -> None:
    """Give leaving nodes enough time to send their last messages on a busy machine."""
    timings.update(leaving=60, last_messages=60)


@pytest.fixture
async def enter(
    request: pytest.FixtureRequest, loopback: str, secret: Secret | None, timings: dict[str, float]
) -> AsyncIterator[Callable[..., Any]]:
    """Start nodes of one mesh on loopback; they are stopped in reverse order."""
    if secret is None:
        request.getfixturevalue("open_mesh")
    async with AsyncExitStack() as stack:

        async def enter_one(name: str, **options: Any) -> Node:
            options = open_without_secret({"mesh": "lab", "secret": secret, "interface": loopback} | options)
            return await stack.enter_async_context(with_timings(Node(name, **options), **timings))

        yield enter_one


@pytest.fixture
async def remote() -> AsyncIterator[RemoteFactory]:
    """Start covey nodes in subprocesses."""
    launched: list[RemoteNode] = []

    async def launch(*arguments: object, **options: object) -> RemoteNode:
        node = await RemoteNode.launch(*arguments, **options)  # type: ignore[arg-type]
        launched.append(node)
        return node

    yield launch
    for node in launched:
        await node.close()
