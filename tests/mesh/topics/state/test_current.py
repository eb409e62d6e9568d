"""The rule for the current value of a topic."""

import time
from uuid import UUID

import pytest

from covey.mesh.peer import Peer
from covey.mesh.topics.message import TopicMessage
from covey.mesh.topics.properties import DELETED, encode_properties
from covey.mesh.topics.state.current import current_of
from covey.mesh.topics.state.marks import RESTORED, as_last_words

SECOND = 10**9
A, B, C = (Peer(UUID(int=number), f"node {number}", "") for number in range(1, 4))
FUTURE = time.time() + 86400


def value(sender, sent, marks=None, **fields):
    fields = {"topic": "t", "data": b"x", "keep": True} | fields
    return TopicMessage(
        sender=sender, published=int(sent * SECOND), _properties=encode_properties(marks), **fields
    )


def restored(sender, sent, **fields):
    return value(sender, sent, {RESTORED: "0"}, **fields)


def deletion(sender, sent, **fields):
    return value(sender, sent, {DELETED: "1"}, data=b"", **fields)


def last_words(sender, sent, died, replaced=None, set_at=1, **fields):
    will = value(sender, set_at, keep=False, shift=int((sent - set_at) * SECOND), _died=died, **fields)
    return as_last_words(will, replaced and value(sender, replaced))


CASES = {
    "the newest": (value(A, 5), value(B, 3)),
    "over the future": (value(A, 3), value(B, FUTURE)),
    "last words over an older value": (last_words(A, 9, died=7, replaced=4), value(B, 3)),
    "last words over a restored value": (last_words(A, 9, died=4, replaced=2), restored(B, 5)),
    "last words over a departed node": (last_words(A, 9, died=7, replaced=2), value(B, 3, stored=True)),
    "a value since the death": (value(B, 5, stored=True), last_words(A, 9, died=4)),
    "an overlapping run": (value(B, 3), last_words(A, 9, died=7, replaced=2)),
    "last words that were set later, at the same time": (
        last_words(A, 9, died=8, set_at=2),
        last_words(C, 9.05, died=8),
    ),
    "the later timestamp of two exits at the same time": (
        last_words(A, 9, died=None, set_at=3609),
        last_words(C, 9.05, died=None, set_at=9.05),
    ),
    "a later exit": (last_words(C, 9.2, died=None, set_at=9.2), last_words(A, 9, died=None, set_at=3609)),
    "a death just after an exit": (last_words(C, 9.05, died=8), last_words(A, 9, died=None, set_at=9)),
    "an exit just after a death": (last_words(C, 9.05, died=None), last_words(A, 9, died=8, set_at=2)),
    "later last words": (last_words(C, 9.2, died=8), last_words(A, 9, died=8, set_at=2)),
    "a deletion over a stored value": (deletion(A, 5), value(B, 3, stored=True)),
    "a deletion over last words": (deletion(A, 10), last_words(B, 9, died=8)),
    "a restored deletion since the death": (
        value(B, 5, {RESTORED: "0", DELETED: "1"}, data=b""),
        last_words(A, 9, died=4, replaced=2),
    ),
    "a running program over a deletion": (value(B, 3), deletion(A, 5)),
    "a value over an older deletion": (value(B, 7, stored=True), deletion(A, 5)),
}


@pytest.mark.parametrize("case", CASES)
def test_the_current_value_does_not_depend_on_the_order_of_arrival(case):
    winner, loser = CASES[case]
    for values in ([winner, loser], [loser, winner]):
        assert current_of(values, running={B.uuid}) is winner
