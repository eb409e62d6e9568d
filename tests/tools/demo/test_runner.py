"""The demo with real members on a private loopback, including its failure cases."""

import asyncio
import os
import signal
from pathlib import Path

import pytest

from covey.security.secret import Secret
from covey.tools.demo.progress import Progress
from covey.tools.demo.runner import DemoFailed, DemoPlan, DemoRunner

pytestmark = pytest.mark.integration


@pytest.fixture
def plan(loopback: str, tmp_path: Path) -> DemoPlan:
    path = tmp_path / "secret"
    Secret.generate().save(path)
    return DemoPlan(2, 60.0, 50.0, f"test-{os.getpid()}", str(path), (loopback,))


def members() -> list[int]:
    """Return the process IDs of the demo's child processes."""
    children = Path(f"/proc/self/task/{os.getpid()}/children").read_text().split()
    return [
        int(child)
        for child in children
        if b"covey.tools.demo.member" in Path(f"/proc/{child}/cmdline").read_bytes()
    ]


class AtPhase:
    """Runs a callback when a phase begins."""

    def __init__(self, phase: str) -> None:
        self._phase = phase
        self.begun = asyncio.Event()

    def show(self, progress: Progress) -> None:
        if progress.phase == self._phase:
            self.begun.set()


async def test_a_dead_member_is_reported_and_the_others_are_stopped(plan: DemoPlan) -> None:
    view = AtPhase("publishing")
    running = asyncio.create_task(DemoRunner(plan, view.show).run())
    await view.begun.wait()
    os.kill(members()[0], signal.SIGKILL)
    with pytest.raises(DemoFailed, match=r"node-\d: ended with status -9"):
        await running
    assert members() == []


async def test_an_interrupted_demo_leaves_no_process_behind(plan: DemoPlan) -> None:
    view = AtPhase("publishing")
    running = asyncio.create_task(DemoRunner(plan, view.show).run())
    await view.begun.wait()
    assert len(members()) == 2
    running.cancel()
    with pytest.raises(asyncio.CancelledError):
        await running
    assert members() == []


async def test_a_mesh_that_does_not_form_times_out(plan: DemoPlan) -> None:
    with pytest.raises(DemoFailed, match=r"starting took longer than .* node-1 has not started"):
        await DemoRunner(plan, lambda _progress: None, phase_timeout=0.01).run()
    assert members() == []
