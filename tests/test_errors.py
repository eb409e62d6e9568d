"""Errors keep their attributes, even across processes."""

import copy
import pickle
import subprocess
import sys
from collections.abc import Callable

import pytest

import covey.errors
from covey.errors import SocketClosed, UsageError

FACTS: dict[type[covey.errors.CoveyError], tuple[object, ...]] = {
    covey.errors.EndpointError: ("tcp://x", "no port"),
    covey.errors.IncompleteResult: ("house/", "the keeper has not answered", ["a message"]),
    covey.errors.InterfaceError: ("eth0", "is down"),
    covey.errors.KeyFileError: ("lab.secret", "is missing"),
    covey.errors.MechanismMismatch: ("CURVE", "NOISE"),
    covey.errors.MessageTooLarge: (9000, 1472),
    covey.errors.MultipartMessage: (3,),
    covey.errors.NoRoute: ("kitchen",),
    covey.errors.NoService: ("upper", "kitchen"),
    covey.errors.NotStored: ("door", "the disk is full", ["attic"], {"cellar": "the disk is full"}),
    covey.errors.NotSupportedByType: ("PUSH", "receive"),
    covey.errors.OptionError: ("hwm", "is negative"),
    covey.errors.PermissionDenied: ("publish", "temp/", "nothing"),
    covey.errors.ResourceError: ("tcp://*:80", "no permission", 13),
}


@pytest.mark.parametrize("name", covey.errors.__all__)
@pytest.mark.parametrize("duplicate", [lambda error: pickle.loads(pickle.dumps(error)), copy.copy])
def test_errors_survive_pickle_and_copy(
    name: str, duplicate: Callable[[covey.errors.CoveyError], covey.errors.CoveyError]
) -> None:
    kind = getattr(covey.errors, name)
    error = kind(*FACTS.get(kind, ("a reason",)))
    again = duplicate(error)
    assert (type(again), str(again), vars(again)) == (kind, str(error), vars(error))


@pytest.mark.integration
def test_a_traceback_names_the_public_module() -> None:
    code = "import covey; raise covey.SocketClosed('bye')"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=False)
    assert done.stderr.splitlines()[-1] == "covey.errors.SocketClosed: bye"
    assert not issubclass(SocketClosed, UsageError)


def test_a_denial_without_any_permission_is_a_whole_sentence() -> None:
    text = str(covey.errors.PermissionDenied("call services", "echo", "nothing"))
    assert text.endswith("permits nothing of this kind: the node may not call services 'echo'")
