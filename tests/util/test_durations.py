"""Every duration of the API and the commands is validated."""

import inspect
from datetime import timedelta
from decimal import Decimal
from fractions import Fraction
from math import inf, nan

import click
import pytest

import covey
import covey.blocking
from covey.errors import OptionError
from covey.tools.main import _covey
from covey.util.durations import check_duration

DURATIONS = {"timeout", "drain", "max_age", "since", "commit_interval", "check_interval", "check_timeout"}
ARGUMENTS = {"handler": print, "jobs": [1], "port": 80, "path": ":memory:"}
METHODS = [
    (name, argument)
    for name, method in inspect.getmembers(covey.Node, inspect.isfunction)
    for argument in inspect.signature(method).parameters
    if argument in DURATIONS and not name.startswith("_")
]


@pytest.mark.parametrize("seconds", [None, 0, -1, 0.5, inf, Fraction(1, 2)])
def test_numbers_and_none_are_valid(seconds):
    check_duration("timeout", seconds)


@pytest.mark.parametrize("seconds", [nan, "5", b"5", Decimal(5), timedelta(seconds=5), 10**400])
def test_anything_else_is_refused(seconds):
    with pytest.raises(OptionError, match="'timeout': must be a number of seconds; got"):
        check_duration("timeout", seconds)


@pytest.mark.parametrize(
    ("limit", "valid", "invalid"),
    [
        ({"above": 0}, 0.1, 0),
        ({"at_least": 0}, 0, -0.1),
        ({"at_most": 1}, 1, 1.1),
        ({"is_finite": True}, 1e9, inf),
        ({"is_required": True}, 0, None),
    ],
)
def test_limits(limit, valid, invalid):
    check_duration("drain", valid, **limit)
    with pytest.raises(OptionError, match="drain"):
        check_duration("drain", invalid, **limit)


@pytest.mark.parametrize("argument", ["settle", "evasive", "expired"])
def test_a_node_refuses_nan(argument):
    with pytest.raises(OptionError, match=argument):
        covey.Node(**{argument: nan})


@pytest.mark.parametrize(("name", "argument"), METHODS)
async def test_each_method_of_a_node_refuses_nan(name, argument):
    async def use(method):
        parameters = [
            one for one in inspect.signature(method).parameters.values() if one.kind != one.VAR_POSITIONAL
        ]
        required = {one.name: ARGUMENTS.get(one.name, "x") for one in parameters if one.default is one.empty}
        await method(**required, **{argument: nan})

    async with covey.Node(media=[], settle=0) as node:
        with pytest.raises(OptionError, match=argument):
            await use(getattr(node, name))


async def test_a_local_call_refuses_nan():
    async with covey.Node(media=[], settle=0) as node, node.serve("x", print) as serving:
        with pytest.raises(OptionError, match="caller_timeout"):
            await serving.run(None, nan)


async def test_assigning_the_drain_time_refuses_nan():
    async with covey.Node(media=[], settle=0) as node, node.serve("x", print, drain=1) as serving:
        with pytest.raises(OptionError, match="drain"):
            serving.drain = nan
        assert serving.drain == 1


@pytest.mark.parametrize("argument", ["retry_after", "commit_interval"])
def test_a_keeper_refuses_nan(argument):
    with pytest.raises(OptionError, match=argument):
        covey.Keeper([], None, None, None, None, None, **{argument: nan})


def test_blocking_calls_refuse_nan():
    with covey.blocking.Node(media=[], settle=0) as node, covey.blocking.Pair() as sock:
        subscription = node.subscribe("x").open()
        waits = subscription.next, subscription.next_many, subscription.close, node.wait_settled, sock.recv
        for wait in waits:
            with pytest.raises(OptionError, match="timeout"):
                wait(timeout=nan)
        with pytest.raises(OptionError, match="linger"):
            sock.close(nan)


def time_options(command):
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            yield from time_options(command.get_command(context, name))
    for option in command.params:
        is_time = "SECONDS" in (option.metavar or "") or "seconds" in (option.name, option.type.name)
        if is_time and option.name not in ("evasive", "expired"):  # `Node` checks these.
            yield command, option


def test_each_option_of_the_commands_refuses_nan():
    options = list(time_options(_covey))
    assert len(options) > 20
    for command, option in options:
        with pytest.raises(click.BadParameter):
            option.type.convert("nan", option, click.Context(command))
