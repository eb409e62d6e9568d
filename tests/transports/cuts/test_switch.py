"""The state that the processes of a test network share."""

import os
import socket
from contextlib import ExitStack

import pytest

from covey.transports.cuts.switch import PortUse, Switch, label_of


@pytest.fixture
def views():
    """Return the test's view of a switch, and that of a node."""
    network = os.urandom(8).hex()
    own = Switch(network, create=True)
    yield own, Switch(network)
    own.remove()


def groups(switch: Switch) -> set[str]:
    """Return the groups into which the nodes a to d are divided."""
    return {
        "".join(other for other in "abcd" if not switch.separates(label_of(one), label_of(other)))
        for one in "abcd"
    }


@pytest.mark.parametrize(
    ("cuts", "expected"),
    [
        (["ab"], {"ab", "cd"}),
        (["a", "b"], {"a", "b", "cd"}),
        (["ab", "a"], {"a", "b", "cd"}),
        (["ab", "bc"], {"a", "b", "c", "d"}),
        (["a", "a"], {"a", "bcd"}),
    ],
)
def test_nodes_reach_each_other_if_they_are_in_the_same_cuts(views, cuts, expected):
    own, other = views
    with ExitStack() as stack:
        for names in cuts:
            stack.enter_context(own.cut(list(names)))
        assert groups(other) == expected
    assert groups(other) == {"abcd"}


def test_cuts_may_end_in_any_order(views):
    own, other = views
    with ExitStack() as first:
        first.enter_context(own.cut(["a", "b"]))
        with own.cut(["c"]):
            first.close()
            assert groups(other) == {"abd", "c"}
            with own.cut(["d"]):
                assert groups(other) == {"ab", "c", "d"}


def test_a_port_of_the_program_itself_is_never_cut_off(views):
    own, other = views
    other.set_owner(PortUse.CONNECTING, socket.AF_INET, 8080, label_of("a"))
    owner = own.owner(PortUse.LISTENING, socket.AF_INET, 8080)
    with own.cut(["b"]):
        assert not own.separates(label_of("b"), owner)


def test_too_many_names_are_refused(views):
    with pytest.raises(ValueError, match="256 names"), views[0].cut([str(number) for number in range(257)]):
        pass
