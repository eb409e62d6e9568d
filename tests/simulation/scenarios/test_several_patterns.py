"""`covey get` and `covey sub` with several patterns."""

import asyncio

import pytest

from covey.errors import OptionError
from covey.tools.commands import get, sub
from tests.simulation import simulated
from tests.simulation.commands import run_command
from tests.simulation.scenarios.test_state import House

pytestmark = pytest.mark.integration
TOPICS = ["house/roof", "house/door", "house/attic", "house/door/lock"]


async def house_with_values(world, folder):
    house = House(world, folder)
    await house.keeper()
    panel = await house.node("panel")
    for topic in TOPICS:
        await panel.run(panel.node.publish(topic, 1, keep=True))
        await asyncio.sleep(1)
    return house


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        ([], sorted(TOPICS)),
        (["house/roof", "house/", "house/*"], sorted(TOPICS)),
        (["house/roof", "house/", "--since", "1h"], TOPICS),
        (["house/door", "house/", "--since", "1h"], TOPICS),
        (["house/roof", "house/door", "house/roof", "barn", "--exact"], ["house/door", "house/roof"]),
        (["barn", "shed"], []),
    ],
)
@simulated
async def test_get_prints_each_value_once_and_in_order(world, tmp_path, monkeypatch, arguments, expected):
    house, lines = await house_with_values(world, tmp_path), []
    monkeypatch.setattr(get, "write_line", lambda text: lines.extend(text.splitlines()))
    status = await run_command(house.host("shell"), get, *arguments)
    assert lines == [f"{topic} 1" for topic in expected]
    assert status == (0 if expected else 1)


@pytest.mark.parametrize("command", [get, sub])
@simulated
async def test_one_invalid_pattern_fails_the_command(world, tmp_path, caplog, command):
    arguments = ["--count", "1"] if command is sub else []
    with pytest.raises(OptionError, match="level of its own"):
        await run_command(House(world, tmp_path).host("shell"), command, "house/", "a**", *arguments)
    assert "has left" not in caplog.text
