"""`covey offer`, `covey find`, and the agent's options for them."""

from __future__ import annotations

import pytest

from covey.tools.main import run
from tests.tools.cli import run_covey


@pytest.mark.parametrize(
    ("line", "advice"),
    [
        ("offer Web 80", "lowercase letters"),
        ("offer web 80 --check ./script", "use --check-command"),
        ("offer web 80 -- no-such-program", "'no-such-program' was not found"),
        ("offer web 80 --address nas.local", "IP address"),
        ("find web db", "needs --follow"),
        ("find web --follow --count 2", "--follow always reports JSON"),
        ("find --follow -- no-such-program -1", "'no-such-program' was not found"),
        ("find web --follow -- no-such-program -1", "'no-such-program' was not found"),
        ("call uptime --tag gpu", "--tag needs --all"),
        ("agent --offer postgres", "NAME=PORT"),
        ("agent --offer web=70000", "from 1 to 65535"),
        ("agent --dns-domain lab.internal", "needs --dns"),
        ("agent --dns 8653 --dns-domain a..b", "such as lab.internal"),
    ],
)
def test_mistakes_get_advice(line, advice, capsys):
    assert run(line.split()) == 2
    assert advice in capsys.readouterr().err


@pytest.mark.integration
def test_the_exit_status_is_that_of_the_program(loopback):
    assert (
        run_covey("offer", "web", "80", "--interface", loopback, "--", "sh", "-c", "exit 7").returncode == 7
    )
