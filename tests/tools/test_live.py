import io
from collections.abc import Iterable

import pytest
from msgspec.structs import replace
from rich.console import Console

from covey.mesh.events import Entered, Exited
from covey.mesh.peer import Liveness, Peer
from covey.tools.commands.agent import Machine
from covey.tools.live import AgentView, print_peers, report_live
from tests.tools.fakes import FakeNode, peer

NOW = 1_700_000_003.25
MANY = [peer(f"thermo-{number:02}", number) for number in range(60)]
DOWN, UP, END = "\x1b[B", "\x1b[A", "\x1b[F"


def shown(
    view: AgentView, peers: Iterable[Peer], why: str = "", size: tuple[int, int] = (110, 24)
) -> list[str]:
    """Return the lines of the view, the first ones of the table and the footer among them."""
    console = Console(file=io.StringIO(), width=size[0], height=size[1], record=True)
    console.print(view.render(list(peers), why, NOW, size))
    return console.export_text().splitlines()


def names(lines: list[str]) -> list[str]:
    return [line.split()[0] for line in lines if line.startswith("thermo-")]


def test_sixty_peers_fit_and_scroll() -> None:
    view = AgentView("me in mesh lab")
    lines = shown(view, MANY)
    assert len(lines) <= 24
    assert names(lines)[0] == "thermo-00"
    assert "of 60; arrow keys scroll" in lines[-1]
    view.press(3 * DOWN + UP)
    assert names(shown(view, MANY))[0] == "thermo-02"
    view.press(END)
    assert names(shown(view, MANY))[-1] == "thermo-59"


def test_typing_filters_and_escape_shows_all_again() -> None:
    view = AgentView("me in mesh lab")
    view.press("thermo-4x\x7f 10.0.0.42")
    assert names(shown(view, MANY)) == ["thermo-42"]
    view.press("\x1b")
    assert len(names(shown(view, MANY))) > 10


def test_problems_come_first() -> None:
    view = AgentView("me in mesh lab")
    view.handle_event(Exited(peer("thermo-99", 99), "expired"), NOW)
    view.handle_event(Exited(peer("thermo-98", 98), "goodbye"), NOW)
    silent = replace(peer("thermo-zz", 77), liveness=Liveness.EVASIVE)
    lines = shown(view, [*MANY, silent])
    assert "61 peers, 1 silent, 1 lost in the last minute" in lines[0]
    assert names(lines)[:3] == ["thermo-99", "thermo-zz", "thermo-00"]
    view.handle_event(Entered(peer("thermo-99", 99)), NOW)
    assert names(shown(view, [*MANY, silent]))[0] == "thermo-zz"


def test_a_node_without_peers_shows_why() -> None:
    text = "\n".join(shown(AgentView("me"), (), "the cable is out", (40, 12)))
    assert "no other node found: the cable is out" in text


def test_a_narrow_terminal_gets_fewer_columns() -> None:
    lines = shown(AgentView("me"), MANY, size=(40, 12))
    assert max(map(len, lines)) <= 40
    assert len(lines) <= 12
    assert "endpoint" not in "".join(lines)
    assert names(shown(AgentView("me"), MANY, size=(20, 12)))[0] == "thermo-00"


def test_a_long_name_leaves_room_for_the_state() -> None:
    lines = shown(AgentView("me"), [peer("a" * 200), *MANY], size=(80, 12))
    assert any("a…" in line and "alive" in line for line in lines)


@pytest.mark.parametrize("name", ["[red]x[/red]", "x" * 10_000, "\x1b[2J"])
def test_names_are_only_text(name: str, capsys: pytest.CaptureFixture[str]) -> None:
    print_peers([peer(name)])
    printed = capsys.readouterr().out
    assert "\x1b[2J" not in printed
    assert name[:8] in printed or r"\x1b" in printed


async def test_the_live_view_ends_with_the_node(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("FORCE_COLOR", "1")  # makes the renderer treat the output as a terminal
    monkeypatch.setenv("TERM", "xterm")
    events = [Entered(peer()), Exited(peer(), "goodbye")]
    await report_live(FakeNode([peer()], events), Machine({}, "no TIPC here"))
    assert "me in the OPEN, unencrypted mesh 'lab', 1 peer" in capsys.readouterr().out
