"""What a keeper's node remembers of last words that were not due."""

from uuid import UUID

import pytest

from covey.mesh.topics.state.withdrawals import Withdrawals, read_withdrawal

AUTHOR = UUID(int=1)


def topics(withdrawals, matches=lambda _topic: True, may_receive=lambda _topic: True):
    return [read_withdrawal(frame)[1] for frame in withdrawals.frames(matches, may_receive)]


def test_a_subscription_gets_only_the_topics_that_it_matches_and_may_receive():
    withdrawals = Withdrawals()
    for topic in ("a/open", "a/secret", "b/open", "a/set again"):
        withdrawals.add(AUTHOR, topic)
    withdrawals.discard(AUTHOR, "a/set again")
    assert topics(withdrawals, lambda name: name.startswith(b"a/"), lambda name: b"secret" not in name) == [
        "a/open"
    ]


def test_long_topics_evict_the_oldest_entries():
    withdrawals = Withdrawals()
    names = [str(number).ljust(60_000) for number in range(100)]
    for name in names * 2:
        withdrawals.add(AUTHOR, name)
    assert topics(withdrawals) == names[-69:]


@pytest.mark.parametrize("frame", [b"\x1c", b"\x1c" + bytes(15), b"\x1c" + bytes(16) + b"\xff"])
def test_a_malformed_frame_is_refused(frame):
    with pytest.raises(ValueError, match=r"16-char|decode"):
        read_withdrawal(frame)
