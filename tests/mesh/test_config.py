"""What a node says about its program."""

import os
import socket
import sys

import pytest

import covey
from covey.mesh.headers import HEADER_PROGRAM, program_in


def program(name=None):
    return covey.Node(name, trust="open")._config.program()


@pytest.mark.parametrize(
    ("first", "second", "is_same"),
    [
        ("camera.py --fast", "./camera.py --fast", True),
        ("camera.py --fast", "camera.py --slow", False),
        ("/new/camera.py", "/old/camera.py", False),
        ("camera.py \udcff", "camera.py \udcfe", False),
        ("-c one", "-c two", False),
    ],
)
def test_the_digest_stands_for_the_script_and_its_arguments(monkeypatch, first, second, is_same):
    digests = set()
    for words in (first.split(), second.split()):
        monkeypatch.setattr(sys, "argv", words[:1] if words[0] == "-c" else words)
        monkeypatch.setattr(sys, "orig_argv", ["python", *words])
        digests.add(program().digest)
    assert [len(digest) for digest in digests] == ([4] if is_same else [4, 4])


@pytest.mark.parametrize(
    ("name", "is_named"), [("", False), ("{host}-sub-{pid}", False), ("worker-{pid}", True), ("{host}", True)]
)
def test_a_default_name_is_not_a_chosen_one(name, is_named):
    stated = program(name.format(host=socket.gethostname(), pid=os.getpid()))
    assert stated.is_named is is_named
    assert program_in({HEADER_PROGRAM: stated.text}) == stated
