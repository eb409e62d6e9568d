"""The marks that `covey.blocking` relies on."""

import inspect
import re

import covey
from covey.messaging.sending import BalancedSender
from covey.messaging.socket import Socket
from covey.util.marks import is_asynchronous, role_of
from tests.blocking import stubs


def test_the_stub_names_no_class_that_needs_await():
    """An unmarked class would be imported into the stub as it is."""
    names = {}
    exec("\n".join(re.findall(r"from covey\S* import .*", "\n".join(stubs.collect()[0].imports))), names)
    for kind in filter(inspect.isclass, names.values()):
        assert not {"__aenter__", "__anext__"} & set(dir(kind)), kind


def test_public_coroutine_functions_are_marked():
    for name in covey.__all__:
        if inspect.iscoroutinefunction(function := getattr(covey, name)):
            assert is_asynchronous(function), name


def test_sockets_mark_the_methods_that_use_their_buffers():
    for kind in (getattr(covey, name) for name in covey.__all__):
        if not (inspect.isclass(kind) and issubclass(kind, Socket)):
            continue
        for name, _ in inspect.getmembers(kind, inspect.iscoroutinefunction):
            if name.startswith("recv"):
                assert role_of(kind, name) == "receives", (kind, name)
            if name.startswith("send") and issubclass(kind, BalancedSender):
                assert role_of(kind, name) == "sends", (kind, name)
