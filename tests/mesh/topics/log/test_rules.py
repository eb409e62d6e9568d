"""The four rules hold under random faults, and the check notices if one of them is broken."""

import __future__

import inspect
import pkgutil
import textwrap

import pytest

from tests.mesh.topics.log.model import Run

SEEDS = [*range(60), 121]
BUGS = {
    "a frame may leave a hole": ("reader:Reader.take", "after <= position < until", "position < until"),
    "an overlap is delivered again": ("reader:Reader._take_with_gaps", "time <= position and", "False and"),
    "a gap is not counted": ("reader:Reader._gap_up_to", "if number == known or", "if number <= known + 1 or"),
    "compaction forgets the numbers": ("cursor:Cursor._merge", "batch.last.items() if number", "() if number"),
    "compaction drops kept values": ("cursor:Cursor._survivors", "self._is_kept(row)", "False"),
    "compaction overlooks forget notices": ("cursor:Cursor._survivors", "& _MAY_SURVIVE", "& _MAY_SURVIVE & ~FORGET"),
    "compaction drops forget notices": ("cursor:Cursor._survivors", "if row.flags & FORGET or ", "if "),
    "compaction drops wait=True": ("cursor:Cursor.compact", "(is_waited and spares_waited)", "False"),
    "compaction touches a piece": ("cursor:Cursor.compact", "taken[:1] if self.offset else []", "[]"),
    "compaction merges the start": ("cursor:Cursor.compact", "batch.retention is Retention.FIXED or ", ""),
    "latest keeps the oldest": ("cursor:Cursor._survivors", "row for row in rows}", "row for row in rows[::-1]}"),
    "a new connection does not rewind": ("cursor:Cursor.attach", "while self.sent:", "while False:"),
    "a replay states no numbers": ("log:Log.catch_up", "summarize(self.now(), numbers", "summarize(self.now(), {}"),
    "released kept values are not replayed": ("catch_up:catch_up", "position < row.time <= past.floor", "False"),
    "a start counts earlier messages": ("catch_up:_numbers_at", "dict(past.numbers)", "{}"),
    "an evicted topic keeps its number": ("log:Log._evict", "if not topic.number:", "if True:"),
}  # fmt: skip


@pytest.mark.parametrize("seeds", [SEEDS[::2], SEEDS[1::2]])
def test_every_message_arrives_once_and_in_order_or_is_counted(monkeypatch, seeds):
    for seed in seeds:
        try:
            Run(seed, monkeypatch).explore()
        except Exception as error:
            error.add_note(f"seed {seed}")
            raise


def plant(monkeypatch, path, correct, faulty):
    function = pkgutil.resolve_name(f"covey.mesh.topics.log.{path}")
    source = textwrap.dedent(inspect.getsource(function))
    assert source.count(correct) == 1, f"{path} has changed"
    code = compile(source.replace(correct, faulty), path, "exec", __future__.annotations.compiler_flag)
    defined = {}
    exec(code, function.__globals__, defined)
    monkeypatch.setattr(function, "__code__", defined[function.__name__].__code__)


@pytest.mark.parametrize("bug", BUGS)
def test_a_planted_bug_is_found(monkeypatch, bug):
    def explore():
        for seed in range(300):
            Run(seed, monkeypatch).explore()

    plant(monkeypatch, *BUGS[bug])
    with pytest.raises((AssertionError, ValueError)):
        explore()
