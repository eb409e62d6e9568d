"""`covey pub TOPIC -` delivers every line, or fails."""

import asyncio
import sys

import pytest

pytestmark = pytest.mark.lan
COVEY = [sys.executable, "-m", "covey"]
LINES = 3000


async def test_a_file_arrives_completely_over_a_slow_link(lan, tmp_path):
    writer, reader = lan(hosts=2).hosts
    writer.shell("tc qdisc add dev eth0 root tbf rate 8mbit burst 32kb latency 50ms")
    (tmp_path / "log").write_text("".join(f"{number} {'x' * 1000}\n" for number in range(LINES)))
    sub = await reader.start([*COVEY, "sub", "log", "--count", str(LINES)])
    pub = await writer.start(
        ["sh", "-c", 'exec "$@" < log', "sh", *COVEY, "pub", "log", "-", "--wait", "60"], cwd=tmp_path
    )
    assert [int((await sub.readline()).split()[1]) for _ in range(LINES)] == [*range(LINES)]
    assert await pub.wait() == 0


async def test_a_subscriber_that_dies_makes_it_fail_although_another_gets_every_line(lan):
    writer, *readers = lan(hosts=3).hosts
    healthy, doomed = [await host.start([*COVEY, "sub", "log"]) for host in readers]
    pub = await writer.start([*COVEY, "pub", "log", "-", "--wait", "60", "--json"])
    first = asyncio.gather(healthy.readline(), doomed.readline())
    while not first.done():
        await pub.write("early\n")
        await asyncio.wait([first], timeout=0.2)
    await pub.write("live\n")  # So far, a subscriber that connected late may have got only replayed lines.
    await doomed.read_until("live")
    doomed.kill()
    await pub.write("late\n")
    await healthy.read_until("late")
    done = await pub.finish(timeout=60)
    assert (done.status, '"lost_receivers": 1' in done.output) == (1, True)


async def test_each_line_of_a_slow_pipe_arrives_before_the_next_is_written(lan):
    writer, reader = lan(hosts=2).hosts
    sub = await reader.start([*COVEY, "sub", "log"])
    pub = await writer.start([*COVEY, "pub", "log", "-", "--wait", "60"])
    for written, line in [("one\n", "one"), ("[2]\nthr", "[2]"), ("ee\n", "three")]:
        await pub.write(written)
        assert (await sub.readline()).split() == ["log", line]
    assert (await pub.finish(timeout=60)).status == 0
