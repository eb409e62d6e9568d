"""Calls from another event loop than the node's."""

import asyncio
import inspect

import pytest

import covey


@pytest.fixture
async def node():
    async with covey.Node(secret=covey.Secret.generate(), interface="lo") as node:
        yield node


@pytest.mark.parametrize(
    "prepare",
    [
        lambda node: node.call("service", timeout=2),
        lambda node: node.get("topic"),
        lambda node: node.flush(),
        lambda node: node.forever(),
        lambda node: node.find("port"),
        lambda node: node.publish("topic", 1),
        lambda node: node.publish("topic", 1, wait=True),
        lambda node: node.wait_for_peers(),
        lambda node: node.wait_subscribed("topic"),
        lambda node: node.__aexit__(None, None, None),
        lambda node: node.subscribe("topic").__anext__(),
        lambda node: node.subscribe("topic", latest=True).next_many(),
        lambda node: aiter(node.subscribe("topic")).aclose(),
        lambda node: node.map("service", [1]).__anext__(),
        lambda node: node.call_all("service").__anext__(),
        lambda node: node.stream("service").__anext__(),
        lambda node: node.serve("service", print).__aenter__(),
        lambda node: node.offer("port", 9, check="none").__aenter__(),
        lambda node: node.follow("port").__anext__(),
        lambda node: node.events().__anext__(),
        lambda node: node.directory_changes().__anext__(),
    ],
)
async def test_a_call_from_another_loop_is_refused_with_the_remedy(node, prepare):
    await node.publish("topic", 1)
    await node.flush()
    await asyncio.sleep(0)
    with pytest.raises(covey.StateError, match="run_coroutine_threadsafe"):
        await asyncio.to_thread(asyncio.run, prepare(node))


@pytest.mark.parametrize(
    "create",
    [
        lambda node: node.subscribe("topic"),
        lambda node: node.serve("service", print),
        lambda node: node.offer("port", 9, check="none"),
        lambda node: node.follow("port"),
    ],
)
async def test_another_loop_cannot_create_objects_that_would_belong_to_it(node, create):
    async def attempt():
        create(node)

    with pytest.raises(covey.StateError, match="run_coroutine_threadsafe"):
        await asyncio.to_thread(asyncio.run, attempt())


CONTEXTS = {
    "subscribe": lambda node: node.subscribe("topic"),
    "traffic": lambda node: node.traffic(),
    "keeper": lambda node: node.keeper("topic", "keeper.db"),
    "events": lambda node: node.events(),
    "sealed_group": lambda node: node.sealed_group("group"),
    "serve": lambda node: node.serve("service", print),
    "stream": lambda node: node.stream("service"),
    "map": lambda node: node.map("service", [1]),
    "call_all": lambda node: node.call_all("service"),
    "offer": lambda node: node.offer("port", 9, check="none"),
}
WAITS = ("__anext__", "aclose", "close", "end", "stop_checks", "wait_change", "wait_members", "wait_resolved")


async def assert_refused(coroutine):
    with pytest.raises(covey.StateError, match="event loop"):
        await asyncio.to_thread(asyncio.run, coroutine)


async def assert_all_waits_are_refused(context):
    await assert_refused(context.__aexit__(None, None, None))
    for name in WAITS:
        if inspect.iscoroutinefunction(method := getattr(context, name, None)):
            await assert_refused(method())


@pytest.mark.parametrize("name", CONTEXTS)
async def test_another_loop_can_neither_enter_nor_use_nor_close_a_context(node, name, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    context = CONTEXTS[name](node)
    await assert_refused(context.__aenter__())
    async with context:
        await assert_all_waits_are_refused(context)


async def test_another_loop_cannot_close_a_socket_or_wait_for_its_events():
    async with covey.Pull() as socket:
        endpoint = await socket.bind("tcp://127.0.0.1:*")
        await assert_refused(socket.unbind(endpoint))
        await assert_refused(socket.disconnect(endpoint))
        await assert_all_waits_are_refused(socket)
        await assert_all_waits_are_refused(socket.events())


@pytest.mark.integration
async def test_another_loop_cannot_use_mdns_objects():
    async with covey.browse("_covey-absent._tcp", interfaces="lo") as browser:
        await assert_all_waits_are_refused(browser)
    async with covey.advertise("printer", "_covey-loops._tcp", 9, interfaces="lo") as service:
        await assert_all_waits_are_refused(service)


async def test_another_loop_may_read_the_state_of_a_node(node):
    async def read():
        return node.peers()

    assert await asyncio.to_thread(asyncio.run, read()) == ()


def test_a_node_without_asyncio_names_the_remedy():
    with pytest.raises(RuntimeError, match="trio"):
        covey.Node(secret=covey.Secret.generate()).__aenter__().send(None)
