import sys

import pytest

from covey.system.shell import shell_command


@pytest.mark.parametrize(
    ("word", "quoted"),
    [
        (r"C:\Users\zoë\lab.secret", r"C:\Users\zoë\lab.secret"),
        (r"C:\My files\lab.secret", r'"C:\My files\lab.secret"'),
        ("R&D.secret", '"R&D.secret"'),
        ("C:\\My files\\", '"C:\\My files\\\\"'),
        ("R&D\\", '"R&D\\\\"'),
        ('the "old" lab', r'"the \"old\" lab"'),
        ("", '""'),
    ],
)
def test_suggested_commands_are_quoted_for_both_windows_shells(
    word: str, quoted: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys, "platform", "win32")
    assert shell_command("covey", "secret", "new", word) == f"covey secret new {quoted}"
