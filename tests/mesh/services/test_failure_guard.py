"""When a provider that fails gets its next call."""

from uuid import uuid4

from covey.mesh.services.failure_guard import FailureBackoff, FailureGuard
from covey.mesh.services.messages import Request
from covey.mesh.services.open_call import Candidate


def fail(backoff, count, *, has_choice=True):
    """Fail granted calls of as many callers, all at the time 0."""
    request = Request(2, "work", 30.0, b"", is_granted=True, has_choice=has_choice)
    for _ in range(count):
        backoff.note_failure(uuid4(), request, 0)


def test_a_pause_ends_before_the_waiting_calls_time_out():
    backoff = FailureBackoff()
    fail(backoff, 100)
    assert backoff.grants_at(0, timeout=30) == 15
    assert backoff.grants_at(400, timeout=3600) == 401


def test_callers_that_always_wait_for_a_grant_cause_no_pause():
    backoff = FailureBackoff()
    fail(backoff, 100, has_choice=False)
    assert not backoff.is_active


def test_failures_that_are_usual_cause_no_pause():
    backoff = FailureBackoff()
    for _ in range(20):
        backoff.note_success(0.1)
        fail(backoff, 4)
    assert not backoff.is_active
    fail(backoff, 200)
    assert backoff.is_active


def test_trials_stay_frequent_once_no_other_provider_answers():
    guard, failing, other = FailureGuard("work"), Candidate(None, "a"), Candidate(None, "b")
    for _ in range(3):
        guard.note_failure(failing, 0, 2, is_rejection=False)
    guard.note_success(other)
    for _ in range(5):
        guard.count_trial(failing, is_only_call=True)
        guard.note_failure(failing, 10, 2, is_rejection=False)
    assert guard.trial_at(failing) == 12
