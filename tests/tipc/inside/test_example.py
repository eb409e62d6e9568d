"""The example for TIPC, on two machines without IP."""

from tests.tipc.kernel import PROJECT

EXAMPLE = str(PROJECT / "examples" / "tipc_service.py")


async def test_the_example_gets_its_answer_from_another_machine(cluster):
    here, there = cluster.nodes
    async with here.forked_python(EXAMPLE, "ask") as asking, there.forked_python(EXAMPLE, "serve"):
        assert await asking.readline(timeout=120) == "HELLO"
