"""What is written into a mark can be read from it."""

import pytest

from covey.mesh.topics.state.current import current_of
from covey.mesh.topics.state.marks import (
    LAST_WORDS,
    RESTORED,
    as_kept,
    author_of,
    is_presumed,
    outranks_until,
    postponed,
    presumed_marks,
    silent_since,
    succeeded_author,
    succession_mark,
    timing_of,
)
from tests.mesh.topics.state.test_current import SECOND, A, B, last_words, value


def test_last_words_keep_the_times_of_their_author_when_they_are_postponed():
    will = last_words(A, 9, died=7, replaced=4)
    assert timing_of(will) == timing_of(postponed(will, 20 * SECOND)) == (7 * SECOND, 4 * SECOND)
    assert is_presumed(will)
    assert not is_presumed(last_words(A, 9, died=None))


def test_last_words_that_another_node_keeps_name_their_author():
    will = value(B, 9, presumed_marks(A.uuid, silence=2))
    assert (author_of(will), silent_since(will)) == (A.uuid.hex, 7 * SECOND)


def test_a_successor_names_the_dead_node_and_how_long_it_may_have_lived():
    successor = value(B, 5, succession_mark(A.uuid, lead=2))
    assert (succeeded_author(successor), outranks_until(successor)) == (A.uuid.hex, 7 * SECOND)
    assert succeeded_author(value(B, 5)) == ""


@pytest.mark.parametrize("mark", ["", " ", "x y", "-1 -1", "9" * 200, "² ²"])
def test_a_malformed_mark_raises_no_error(mark):
    marked = value(A, 5, {LAST_WORDS: mark, RESTORED: mark})
    assert current_of([as_kept(marked), value(B, 7)], running={B.uuid}).data == b"x"
