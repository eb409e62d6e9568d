from uuid import UUID

from covey.files.follow_ups import FollowUps

ONE = UUID(int=1)


def test_a_receiver_that_has_the_content_is_due_only_after_it_has_been_gone():
    follow_ups = FollowUps()
    follow_ups.note(ONE, 0, has_failed=False)
    assert follow_ups.not_due({ONE: False}, 1e6) == follow_ups.not_due({ONE: True}, 1e6) == {ONE}
    assert follow_ups.not_due({}, 1e6) == follow_ups.not_due({ONE: True}, 1e6) == set()


def test_a_receiver_that_fails_is_tried_again_after_growing_pauses():
    follow_ups = FollowUps()
    attempts = []
    for now in range(0, 3000, 10):
        if not follow_ups.not_due({ONE: True}, now):
            attempts.append(now)
            follow_ups.note(ONE, now, has_failed=True)
    assert attempts == [0, 30, 90, 210, 450, 930, 1830, 2730]


def test_a_receiver_that_was_silent_is_due_as_soon_as_it_returns():
    follow_ups = FollowUps()
    follow_ups.note(ONE, 0, has_failed=True)
    follow_ups.not_due({ONE: False}, 1)
    assert follow_ups.not_due({ONE: True}, 2) == set()
