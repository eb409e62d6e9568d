"""Runs the tasks with which the guides to state and services begin, as their pages print them."""

import re
import shlex
import sys
import textwrap
from pathlib import Path

import pytest

pytestmark = pytest.mark.lan

DOCS = Path(__file__).parents[3] / "docs"
COVEY = [sys.executable, "-u", "-m", "covey"]
# The default of two seconds is too short for a starved machine.
PATIENT = ["--wait", "60"]


def blocks_of(page, heading, language):
    """Return the code between a heading and the next one of the second level."""
    section = (DOCS / page).read_text(encoding="utf-8").split(f"# {heading}\n")[1].partition("\n## ")[0]
    return re.findall(rf"^```{language}\n(.*?)^```$", section, re.M | re.S)


def commands_of(page, heading):
    lines = "".join(blocks_of(page, heading, "sh")).splitlines()
    return [[*COVEY, *shlex.split(line)[1:]] for line in lines]


def program(code):
    """Return a command that runs asynchronous code."""
    main = textwrap.indent(code, "    ")
    source = f"import covey\nfrom dataclasses import dataclass\nasync def main():\n{main}\ncovey.run(main())"
    return [sys.executable, "-u", "-c", source]


def in_node(*parts):
    return program("async with covey.Node() as node:\n" + textwrap.indent("\n".join(parts), "    "))


async def test_a_status_ends_with_its_program(lan):
    first, second = lan(hosts=2).hosts
    [code] = blocks_of("state.md", "A status", "python")
    heater = await first.start(program(code))
    sub = await second.start([*COVEY, "sub", "heater/"])
    assert await sub.readline() == "heater/status online"
    heater.terminate()
    assert await sub.readline() == "heater/status offline"


async def test_a_set_point_outlasts_its_writer(lan, tmp_path):
    first, second = lan(hosts=2).hosts
    keep, pub, get = commands_of("state.md", "A set point")
    write_and_read, follow = blocks_of("state.md", "A set point", "python")
    keeper = await first.start(keep, cwd=tmp_path)
    await second.run([*pub, *PATIENT])
    assert (await second.run([*get, *PATIENT])).output == "house/target 21\n"

    follower = await second.start(in_node(follow + "        print(target)"))
    assert await follower.readline() == "21.0"
    writer = await second.run(in_node(write_and_read.replace("21", "22.5"), "print(target)"))
    assert writer.output == "22.5\n"
    await follower.read_until("22.5")
    await second.run([*COVEY, "clear", "house/target"])
    await follower.read_until("18")
    assert keeper.status is None


async def test_the_value_of_a_cron_job_is_read_with_its_age(lan, tmp_path):
    first, second = lan(hosts=2).hosts
    keep, pub, get = commands_of("state.md", "A cron job's value")
    [check] = blocks_of("state.md", "A cron job's value", "python")
    await first.start(keep, cwd=tmp_path)
    await second.run([*pub, *PATIENT])
    assert (await second.run([*get, *PATIENT])).output == "backup/result ok\n"

    found = 'while not await node.get("backup/result"): pass'
    assert (await second.run(in_node(found, check))).output == ""
    overdue = await second.run(in_node(found, check.replace("26 * 3600", "0.001")))
    assert overdue.output == "the backup is overdue\n"
    assert await (await second.start([*get[:-1], "0.001"])).wait() == 1


async def test_a_typed_service_answers(lan):
    first, second = lan(hosts=2).hosts
    serve, call = blocks_of("services.md", "Services", "python")
    await first.start(in_node("def route(x, y): return [x, y]", serve))
    plan = serve.partition("async def")[0]
    caller = await second.run(in_node(plan, 'await node.wait_for_service("planner")', call, "print(answer)"))
    assert caller.output == "{'steps': [3.0, 4.0]}\n"
