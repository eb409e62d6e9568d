import dataclasses
import io
import json
from xml.etree import ElementTree

import pytest
from rich.console import Console

from covey.tools.bench.report import (
    BAR_WIDTH,
    Row,
    Summary,
    figure_text,
    headline,
    render_svg,
    summary_table,
)


def summary(**figures: tuple[float, ...]) -> Summary:
    """Return a summary of push-pull with these figures."""
    rows = tuple(Row(name, values, {}) for name, values in figures.items())
    rounds = len(rows[0].figures)
    return Summary(
        "push-pull", "PUSH to PULL <fast>", "msg/s", True, True, 32, False, 1, "sockets", rounds, rows
    )


def test_medians_spread_and_ratios() -> None:
    made = summary(covey=(200.0, 100.0, 300.0), pyzmq=(100.0, 100.0, 100.0))
    ours, theirs = made.rows
    assert ours.median == 200.0
    assert ours.spread == 1.0
    assert theirs.spread == 0.0
    assert made.ratios() == {"covey": {"pyzmq": 2.0}}


def test_covey_variants_are_compared_only_with_competitors() -> None:
    made = summary(**{"covey": (200.0,), "covey-batch": (400.0,), "zmq.asyncio": (10.0,), "pyzmq": (100.0,)})
    assert made.ratios() == {
        "covey": {"zmq.asyncio": 20.0, "pyzmq": 2.0},
        "covey-batch": {"zmq.asyncio": 40.0, "pyzmq": 4.0},
    }


def test_covey_alone_has_no_ratio() -> None:
    assert summary(covey=(1.0,)).ratios() == {"covey": {}}


def test_json_holds_every_round() -> None:
    printed = json.loads(json.dumps(summary(covey=(1.0, 3.0, 2.0), pyzmq=(1.0,)).to_dict()))
    assert printed["case"] == "push-pull"
    assert printed["results"]["covey"] == {
        "median": 2.0,
        "minimum": 1.0,
        "maximum": 3.0,
        "spread": 1.0,
        "rounds": [1.0, 3.0, 2.0],
    }
    assert printed["ratios"] == {"covey": {"pyzmq": 2.0}}
    assert printed["better"] == "more"


def test_details_are_included_if_present() -> None:
    row = Row("covey", (1.0,), {"p99_microseconds": 4.0})
    made = Summary("req-rep", "", "µs", False, False, 32, False, 1, "sockets", 1, (row,))
    results = made.to_dict()["results"]
    assert isinstance(results, dict)
    assert results["covey"]["details"] == {"p99_microseconds": 4.0}


@pytest.mark.parametrize(
    ("value", "unit", "text"),
    [
        (2_612_000.0, "msg/s", "2.61 M msg/s"),
        (16_100.0, "msg/s", "16.1 k msg/s"),
        (3.6e9, "B/s", "3.60 G B/s"),
        (135.13, "µs", "135 µs"),
        (6.85, "KiB", "6.85 KiB"),
        (1234.5, "KiB", "1234 KiB"),
    ],
)
def test_figures_have_three_digits(value: float, unit: str, text: str) -> None:
    assert figure_text(value, unit) == text


def test_the_headline_says_when_less_is_better() -> None:
    made = summary(covey=(1.0,))
    assert "less" not in headline(made)
    assert headline(dataclasses.replace(made, higher_is_better=False)).endswith("(lower is better)")


def test_the_headline_says_when_sizes_are_mixed() -> None:
    assert "32 B on average" in headline(dataclasses.replace(summary(covey=(1.0,)), mixed=True))


def test_the_headline_names_the_number_and_kind_of_peers() -> None:
    made = dataclasses.replace(summary(covey=(1.0,)), peers=50, peer_label="connections")
    assert ", 50 connections," in headline(made)


def test_the_table_compares_covey_with_each_other() -> None:
    console = Console(width=110, record=True, file=io.StringIO(), legacy_windows=False)
    console.print(summary_table(summary(**{"covey": (2e6,), "zmq.asyncio": (1e5,), "pyzmq": (1e6,)})))
    lines = {line.split()[0]: line for line in console.export_text().splitlines() if line.strip()}
    assert "2.00 M msg/s" in lines["covey"]
    assert "64.0 M B/s" in lines["covey"]
    assert "20.00 x" in lines["zmq.asyncio"]
    assert "2.00 x" in lines["pyzmq"]


def test_selected_details_get_their_own_columns() -> None:
    console = Console(width=110, record=True, file=io.StringIO(), legacy_windows=False)
    rows = (Row("covey", (2e6,), {"lost": 0.0, "sender": 3.14159}), Row("other", (1e6,), {"lost": 21.5}))
    shown = (("lost", "%"), ("sender", "µs/msg"))
    console.print(summary_table(dataclasses.replace(summary(covey=(2e6,)), rows=rows, extra_columns=shown)))
    text = console.export_text()
    lines = {line.split()[0]: line.split() for line in text.splitlines() if line.strip()}
    assert "3.14" in lines["covey"]
    assert "21.5" in lines["other"]
    assert "µs/msg" in text


SVG = "{http://www.w3.org/2000/svg}"


def test_the_plot_is_well_formed_and_holds_every_bar() -> None:
    made = summary(covey=(200.0, 300.0, 250.0), pyzmq=(125.0, 125.0, 125.0))
    root = ElementTree.fromstring(render_svg([made, made]))
    assert root.tag == f"{SVG}svg"
    _ground, *bars = root.findall(f"{SVG}rect")
    widths = [float(bar.attrib["width"]) for bar in bars]
    # The scale ends at the best round, 300.
    assert widths == [round(BAR_WIDTH * 250 / 300, 1), round(BAR_WIDTH * 125 / 300, 1)] * 2
    assert len(root.findall(f"{SVG}path")) == 4


def test_titles_are_escaped() -> None:
    texts = ElementTree.fromstring(render_svg([summary(covey=(1.0,))])).findall(f"{SVG}text")
    assert any("<fast>" in (text.text or "") for text in texts)
