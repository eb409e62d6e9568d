"""Programs, scripts and files of the first version work."""

from __future__ import annotations

import inspect
import json
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import covey
from tests.architecture.stability import listing
from tests.tools.cli import run_covey

HERE = Path(__file__).parent
FIRST = dict(json.loads(line) for line in (HERE / "first_release.jsonl").read_text().splitlines())
API = listing.api()
COMMANDS = listing.commands()


def calls(arguments: listing.Arguments) -> Iterator[tuple[list[Any], dict[str, Any]]]:
    """Yield valid calls: with only the required arguments and with all, by position and by keyword."""
    needed = [name for name, kind, must in arguments if must and kind == "POSITIONAL_OR_KEYWORD"]
    by_position = [
        name for name, kind, _ in arguments if kind in ("POSITIONAL_ONLY", "POSITIONAL_OR_KEYWORD")
    ]
    needed_by_name = {name: 0 for name, kind, must in arguments if must and kind == "KEYWORD_ONLY"}
    by_name = {name: 0 for name, kind, _ in arguments if kind in ("POSITIONAL_OR_KEYWORD", "KEYWORD_ONLY")}
    yield needed, needed_by_name
    yield by_position, {name: 0 for name in by_name if name not in by_position}
    if not any(kind == "POSITIONAL_ONLY" for _, kind, _ in arguments):
        yield [], by_name


def as_signature(arguments: listing.Arguments) -> inspect.Signature:
    kinds = vars(inspect.Parameter)
    default = {True: inspect.Parameter.empty, False: None}
    return inspect.Signature(
        [
            inspect.Parameter(name, kinds[kind], default=default[must or kind.startswith("VAR")])
            for name, kind, must in arguments
        ]
    )


@pytest.mark.parametrize(
    "name", [name for name in FIRST if not name.startswith("covey ") and name != "covey"]
)
def test_programs_find_every_name_and_argument(name: str) -> None:
    for member, before in FIRST[name].items():
        assert member in API[name], f"{name}.{member} is gone"
        now = API[name][member]
        if before is not None and now is not None:
            for given, named in calls(before):
                as_signature(now).bind(*given, **named)


@pytest.mark.parametrize("line", [line for line in FIRST if line.startswith("covey ") or line == "covey"])
def test_scripts_find_every_command_and_option(line: str) -> None:
    assert set(FIRST[line]) - set(COMMANDS[line]) == set()


@pytest.fixture
def data(tmp_path: Path) -> Path:
    """A copy of the files that only their owner can read, as covey requires."""
    copy = shutil.copytree(HERE / "data", tmp_path / "data")
    for path in (copy, *copy.rglob("*")):
        path.chmod(0o700 if path.is_dir() else 0o600)
    return copy


def test_stored_secrets_and_keys_still_load(data: Path) -> None:
    secret = covey.Secret.load(data / "lab.secret")
    assert covey.Node("a", secret=secret).mesh == "covey"
    passphrase = (data / "passphrase").read_bytes().strip()
    for name in ("robot.key", "locked.key"):
        keys = covey.CurveKeys.load(data / name, lambda _path: passphrase)
        assert keys.public == covey.CurveKeys.load_public(data / name)
    pins, complaints = covey.Pinned(data / "pinned", data / "robot.key").read()
    assert (len(pins), complaints) == (2, [])


def test_members_of_an_authority_keep_their_rights(data: Path) -> None:
    papers = covey.Authority(data / "kitchen").read()
    certificate = papers.membership.certificate
    assert (certificate.name, certificate.permissions.publish.given) == ("kitchen", ("temp/**",))
    assert len(papers.revocations.revoked) == 1


@pytest.mark.integration
def test_a_stored_authority_still_works(data: Path) -> None:
    owner = ("--authority", str(data / "lab.authority"), "--passphrase-file", str(data / "passphrase"))
    listed = run_covey("authority", "list", *owner).stdout
    assert [line.split()[:2] for line in listed.splitlines()] == [["cellar", "revoked"], ["kitchen", "valid"]]
    approved = run_covey("join", "approve", str(data / "garage.request"), *owner, "--yes")
    assert approved.returncode == 0, approved.stderr
