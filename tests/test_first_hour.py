"""What a newcomer sees at the prompt and in an editor: `repr`, help, and the errors for common mistakes."""

import ast
import inspect
import re
from contextlib import AsyncExitStack, closing

import pytest

import covey
import covey.blocking
from tests.blocking import stubs

HANDLES = {
    "<covey.Subscription to 'temp/'>": lambda node: node.subscribe("temp/"),
    "<covey.TrafficWatch of 'temp/'>": lambda node: node.traffic("temp/"),
    "<covey.Serving 'sum', 0 answered>": lambda node: node.serve("sum", print),
    "<covey.Offer of port 80 as 'web', ": lambda node: node.offer("web", 80, check="none"),
    "<covey.AnswerStream of 'sum'>": lambda node: node.stream("sum"),
    "<covey.Answers of 'sum', 0 unread>": lambda node: node.call_all("sum"),
    "<covey.Jobs for 'sum', 0 open>": lambda node: node.map("sum", []),
    "<covey.InstanceWatch of 'web'>": lambda node: node.follow("web"),
    "<covey.EventStream of a node, 0 unread>": lambda node: node.events(),
    "<covey.ChangeStream of a node's directory, 0 unread>": lambda node: node.directory_changes(),
    "<covey.NodeGroup 'lab'>": lambda node: node.sealed_group("lab"),
}


def test_every_public_class_has_a_repr():
    kinds = {getattr(module, name) for module in (covey, covey.mesh) for name in module.__all__}
    kinds |= stubs.collect()[0].classes.keys()
    abstract = {"DropQueue", "Inbox"}
    plain = {kind.__name__ for kind in kinds if isinstance(kind, type) and kind.__repr__ is object.__repr__}
    assert plain <= abstract


@pytest.mark.parametrize("text", HANDLES)
async def test_an_object_of_a_node_says_what_it_is_and_how_to_use_it(covey_network, text):
    async with covey.Node() as node, AsyncExitStack() as stack:
        handle = HANDLES[text](node)
        assert repr(handle).startswith(text)
        if hasattr(handle, "__anext__") and not hasattr(handle, "__iter__"):
            with pytest.raises(TypeError, match="needs `async for`"):
                next(iter(handle))
        if hasattr(handle, "__aenter__"):
            await stack.enter_async_context(handle)


def test_the_blocking_objects_name_their_module(covey_network):
    with covey.blocking.Node() as node, node.events() as events, node.subscribe("t") as messages:
        assert repr(events).startswith("<covey.blocking.EventStream of a node")
        assert repr(messages) == "<covey.blocking.Subscription to 't'>"


def test_a_value_takes_one_short_line():
    peer = covey.Call.of(1, caller="robot").peer
    assert repr(covey.Entered(peer)) == "Entered(peer=Peer(name='robot', endpoint=''))"
    assert len(repr(covey.Whisper(peer, (bytes(100_000),)))) < 300


@pytest.mark.parametrize("text", HANDLES)
async def test_a_wrong_await_names_the_right_form(covey_network, text):
    async def program():
        async with covey.Node() as node:
            handle = HANDLES[text](node)
            async with handle if hasattr(handle, "__aenter__") else AsyncExitStack():
                await handle

    with pytest.raises(
        TypeError, match=r"Leave out the `await`, and use this object with `async (with|for)`"
    ):
        await program()


async def read_attribute(call):
    return call.value


async def iterate(call):
    return [item for item in call]  # noqa: C416


async def enter(call):
    async with call:
        pass


async def iterate_asynchronously(call):
    return [item async for item in call]


async def add(call):
    return call + 1


async def count(call):
    return len(call)


@pytest.mark.parametrize("use", [read_attribute, iterate, enter, iterate_asynchronously, add, count])
def test_a_missing_await_is_named_once(covey_network, use):
    async def main():
        async with covey.Node() as node:
            with closing(node.get("temp/")) as call:
                await use(call)

    with pytest.raises((TypeError, AttributeError)) as caught:
        covey.run(main())
    (note,) = caught.value.__notes__
    assert "`await`" in note


@pytest.mark.parametrize(
    "mistake",
    [
        lambda node: node.publish("t", 1),
        lambda node: node.subscribe("t"),
        lambda node: iterate_asynchronously(node.subscribe("t")),
    ],
)
def test_asyncio_with_a_blocking_node_names_the_other_import(covey_network, mistake):
    async def main():
        with covey.blocking.Node() as node:
            await mistake(node)

    with pytest.raises(TypeError) as caught:
        covey.run(main())
    (note,) = caught.value.__notes__
    assert "covey.blocking takes no `await`" in note


def test_a_blocking_object_without_a_block_says_so(covey_network):
    with covey.blocking.Node() as node, pytest.raises(TypeError, match="without `with`"), node.follow("web"):
        pass


def test_an_awaited_socket_names_the_right_form():
    async def main():
        await covey.Pull()

    with pytest.raises(TypeError, match="`async with` or `async for`"):
        covey.run(main())


MISTAKES = {
    r"text\.encode\(\)": lambda node: node.shout("g", "hello"),
    r"keep=True .* node\.retain": lambda node: node.publish("t", 1, retain=True),
    "Did you mean 'keep'": lambda node: node.publish("t", 1, kep=True),
    r"on_message\(callback\)": lambda node: node.subscribe("t", print),
    r"`topics\(\)`": lambda node: (
        anext(node.traffic()) if isinstance(node, covey.Node) else next(iter(node.traffic()))
    ),
}


@pytest.mark.parametrize("remedy", MISTAKES)
async def test_a_mistake_names_the_right_form(covey_network, remedy):
    async with covey.Node() as node:
        with pytest.raises(TypeError, match=remedy):
            await MISTAKES[remedy](node)


@pytest.mark.parametrize("remedy", MISTAKES)
def test_a_mistake_names_the_right_form_without_asyncio(covey_network, remedy):
    with covey.blocking.Node() as node, pytest.raises(TypeError, match=remedy):
        MISTAKES[remedy](node)


async def test_a_value_that_was_not_awaited_is_named(covey_network):
    async with covey.Node() as node:
        answer = node.call("sum")
        with pytest.raises(TypeError, match=r"Node\.call .* an `await` is missing"):
            await node.publish("t", answer)
        answer.close()


SILENCE = r"within 0\.5 seconds for 'temp/'; this node has 0 peers, .* own=True"


@pytest.mark.integration
async def test_the_first_silence_is_explained(covey_network):
    async with covey.Node() as node, node.subscribe("temp/") as readings:
        await node.publish("temp/kitchen", 21)
        with pytest.raises(TimeoutError, match=SILENCE):
            await readings.next(timeout=0.5)


@pytest.mark.integration
def test_the_first_silence_is_explained_without_asyncio(covey_network):
    with covey.blocking.Node() as node, node.subscribe("temp/") as readings:
        node.publish("temp/kitchen", 21)
        with pytest.raises(TimeoutError, match=SILENCE):
            readings.next(timeout=0.5)


def test_run_explains_a_function_that_was_not_called():
    async def main():
        pass

    with pytest.raises(TypeError, match=r"write covey\.run\(main\(\)\)"):
        covey.run(main)


def test_a_test_can_construct_a_call():
    call = covey.Call.of({"x": 1}, service="plan", caller="robot", properties={"trace": "7"})
    assert (call.value, call.value_as(dict[str, float])) == ({"x": 1}, {"x": 1.0})
    assert (call.service, call.peer.name, call.properties) == ("plan", "robot", {"trace": "7"})
    assert (call.remaining, call.cancelled) == (None, False)


def test_the_help_of_a_node_begins_with_its_methods_by_task():
    tasks = inspect.getdoc(covey.Node).split("\n\n")[2].splitlines()
    names = [name for task in tasks for name in re.split(r"\s{2,}", task.strip())[1].split(", ")]
    assert {"publish", "subscribe", "call"} <= set(names) <= set(dir(covey.Node))


def test_editors_find_help_for_the_blocking_api():
    definitions = [
        node
        for node in ast.walk(ast.parse(stubs.FILE.read_text()))
        if isinstance(node, (ast.ClassDef, ast.FunctionDef)) and not node.name.startswith("__")
    ]
    assert [node.name for node in definitions if not ast.get_docstring(node)] == []
