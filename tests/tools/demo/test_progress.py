from typing import Any

import pytest

from covey.tools.demo.progress import (
    PHASES,
    LineView,
    NodeProgress,
    Progress,
    live_view,
    progress_table,
    summary_lines,
)


def member(name: str, *reports: dict[str, Any]) -> NodeProgress:
    node = NodeProgress(name)
    for number, report in enumerate(reports):
        node.update(report, 100.0 + number)
    return node


def finished_member(name: str, sent: int, received: int, **account: Any) -> NodeProgress:
    defaults = {"missing": {}, "faults": 0, "latencies": [0.001]}
    return member(
        name,
        {"say": "up", "uuid": f"uuid-{name}"},
        {"say": "progress", "peers": 1, "heard": 1, "sent": sent, "received": received},
        {"say": "sent", "count": sent},
        {"say": "account", "received": received, **defaults, **account},
    )


def test_rates_come_from_two_reports() -> None:
    progress = {"say": "progress", "peers": 1, "heard": 1, "sent": 10, "received": 20}
    node = member("a", progress, {**progress, "sent": 60, "received": 220})
    assert (node.send_rate, node.receive_rate) == (50.0, 200.0)


def test_a_phase_ends_when_every_node_completes_it() -> None:
    progress = Progress([finished_member("a", 3, 4), NodeProgress("b")])
    assert not any(progress.is_over(phase) for phase in PHASES)
    progress.members[1] = finished_member("b", 4, 3)
    assert all(progress.is_over(phase) for phase in PHASES)
    assert progress.sent_by() == {"uuid-a": 3, "uuid-b": 4}


def test_a_demo_that_lost_nothing_is_a_success() -> None:
    progress = Progress([finished_member("a", 3, 4), finished_member("b", 4, 3)], full_mesh_after=0.5)
    summary = progress.summary()
    assert (summary.sent, summary.expected, summary.received, summary.lost) == (7, 7, 7, 0)
    assert summary.latency_ms == 1.0
    assert summary.is_success
    assert "7 of 7 deliveries received, 0 lost" in summary_lines(summary)[1]


def test_a_lost_reading_is_a_failure() -> None:
    summary = Progress(
        [finished_member("a", 3, 3, missing={"uuid-b": 1}), finished_member("b", 4, 3)]
    ).summary()
    assert summary.lost == 1
    assert not summary.is_success


def test_a_repeated_reading_is_a_failure() -> None:
    summary = Progress([finished_member("a", 3, 4, faults=1), finished_member("b", 4, 3)]).summary()
    assert not summary.is_success
    assert "1 repeated or out of order" in summary_lines(summary)[1]


def test_a_demo_without_messages_is_a_failure() -> None:
    assert not Progress([finished_member("a", 0, 0), finished_member("b", 0, 0)]).summary().is_success


def test_the_table_has_a_row_per_member_and_a_total() -> None:
    table = progress_table(
        Progress([finished_member("a", 3, 4), finished_member("b", 4, 3)], phase="publishing")
    )
    assert table.row_count == 2
    assert [column.footer for column in table.columns][-2:] == ["7", "7"]


def test_each_phase_is_printed_once(capsys: pytest.CaptureFixture[str]) -> None:
    view, progress = LineView(), Progress([finished_member("a", 3, 4), finished_member("b", 4, 3)])
    view.show(progress)
    view.show(progress)
    progress.phase = "publishing"
    view.show(progress)
    lines = capsys.readouterr().out.splitlines()
    assert [line.partition(":")[0] for line in lines] == ["starting", "publishing"]
    assert lines[0].endswith("2 of 2 links, 7 sent, 7 received")


def test_the_live_table_is_drawn_at_each_phase(capsys: pytest.CaptureFixture[str]) -> None:
    progress = Progress([finished_member("a", 3, 4), finished_member("b", 4, 3)])
    with live_view() as draw:
        draw(progress)
        progress.phase = "counting"
        draw(progress)
    assert "counting" in capsys.readouterr().out
