"""`covey map`: jobs in, results out."""

import json
import os
import re
import select
from subprocess import PIPE, Popen

import pytest

import covey
from covey.errors import ServiceError
from covey.mesh.services.jobs import JobResult
from covey.tools.commands.map import show
from tests.tools.cli import covey_command, covey_environment


def test_a_result_is_a_line_with_its_job(capfd):
    show(JobResult(b"a.blend", b"done"), as_json=False)
    show(JobResult(b"b.blend", {"frames": 3}), as_json=False)
    assert capfd.readouterr().out == 'a.blend\tdone\nb.blend\t{"frames":3}\n'


def test_a_failure_goes_to_standard_error_and_to_json(capfd):
    failed = JobResult(b"a.blend", error=ServiceError("no disk", "render", "w1"), worker="w1")
    show(failed, as_json=False)
    show(failed, as_json=True)
    out, err = capfd.readouterr()
    assert json.loads(out)["error"] == "ServiceError"
    assert err.count("a.blend: service 'render' of w1: no disk") == 2


def test_a_reason_keeps_its_lines(capfd):
    show(JobResult(b"a", error=ServiceError("one\ntwo\x1b"), worker="w1"), as_json=True)
    out, err = capfd.readouterr()
    assert json.loads(out)["reason"] == "one\ntwo\x1b"
    assert err.splitlines() == ["covey: a: one", r"covey: a: two\x1b"]


WORKER = """
read job || exit 9
case $job in
    bad) echo "first line" >&2; echo "no such scene" >&2; exit 3 ;;
    last) while [ ! -e "$0" ]; do sleep 0.05; done ;;
esac
echo "rendered $job"
"""


@pytest.mark.integration
def test_a_terminal_shows_the_progress_and_the_standard_error_of_failed_jobs(loopback, tmp_path):
    import termios

    covey.Secret.generate().save(tmp_path / "secret")
    options = ["--interface", loopback, "--secret-file", str(tmp_path / "secret")]
    serve = covey_command(
        "serve", "render", "--newline", *options, "--", "sh", "-c", WORKER, str(tmp_path / "go")
    )
    screen, terminal = os.openpty()
    termios.tcsetwinsize(terminal, (24, 80))
    shared = {"env": covey_environment(), "stdout": PIPE}
    with (
        open(screen, "rb", buffering=0) as display,
        Popen(serve, stderr=PIPE, **shared) as worker,
        Popen(
            [
                "setsid",
                "--wait",
                "sh",
                "-c",
                f'exec "$@" 2<>{os.ttyname(terminal)}',
                "sh",
                *covey_command("map", "render", *options),
            ],
            stdin=PIPE,
            **shared,
        ) as boss,
    ):
        try:
            boss.stdin.write(b"a\nbad\nb\nlast\n")
            boss.stdin.close()
            shown = b""
            while b"[###############.....] 3 of 4 done, 1 failed" not in shown:
                assert select.select([display], [], [], 60)[0], shown
                shown += display.read(4096)
            (tmp_path / "go").touch()
            assert sorted(boss.stdout) == [b"a\trendered a\n", b"b\trendered b\n", b"last\trendered last\n"]
            assert boss.wait(60) == 1
        finally:
            worker.terminate()
            boss.kill()
            os.close(terminal)
        assert b"no such scene" in worker.stderr.read()
    assert b"status 3\r\ncovey: bad: first line\r\ncovey: bad: no such scene\r\n" in shown
    assert not re.search(rb"(done|failed)covey", shown)
