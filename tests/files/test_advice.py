import re
import shlex
import sys

import pytest

from covey.errors import TransferError
from tests.files.trees import Link, deliver, read_tree, write_tree

pytestmark = [
    pytest.mark.skipif(sys.platform == "win32", reason="creates links"),
    pytest.mark.usefixtures("without_flushes"),
]


@pytest.mark.parametrize(
    ("sent", "own", "patterns"),
    [
        ({".venv/bin/python": Link("/usr/bin/python3")}, [], [".venv"]),
        ({"env/bin/python3": Link("/usr/bin/python3"), "env/bin/python3.14": Link("/usr")}, [], ["/env"]),
        ({}, [".git/index", "a/__pycache__/b.pyc", "c.pyc"], [".git", "__pycache__", "*.pyc"]),
        ({}, ["it's [1]*\n "], ["/it's \\[1]\\*?\\ "]),
        ({}, ["data/settings"], ["/data/settings"]),
    ],
)
def test_an_error_first_advises_an_exclude_that_works(tmp_path, sent, own, patterns):
    source = write_tree(tmp_path / "source", {"main": b"1"} | sent | dict.fromkeys(own, b"sender"))
    write_tree(tmp_path / "in/data", dict.fromkeys(own, b"receiver"))
    with pytest.raises(TransferError) as raised:
        deliver(source, tmp_path / "in")
    advised = shlex.split(re.search(r"; (--exclude .*) leaves it", str(raised.value))[1])[1::2]
    assert advised == patterns
    deliver(source, tmp_path / "in", exclude=advised, delete=True)
    assert (
        read_tree(tmp_path / "in/data").items() >= ({"main": b"1"} | dict.fromkeys(own, b"receiver")).items()
    )


def test_a_link_in_place_of_a_folder_is_called_a_link(tmp_path, new):
    write_tree(tmp_path, {"disk": None, "in/data": Link("../disk")})
    with pytest.raises(TransferError, match="'data' is a link on that machine; --force"):
        deliver(new, tmp_path / "in")
