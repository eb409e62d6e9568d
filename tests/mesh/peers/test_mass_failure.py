"""Checks become brief only while many peers are reported, and none of them wrongly."""

from covey.mesh.peers.mass_failure import MassFailure


def test_occasional_failures_are_checked_in_full():
    failures = MassFailure()
    assert not any(failures.count_report(float(now)) for now in range(1, 100))
    assert not failures.is_ongoing(99.0)


def test_a_burst_of_reports_makes_checks_brief_for_a_few_seconds():
    failures = MassFailure()
    assert [failures.count_report(1.0) for _ in range(4)] == [False, False, True, True]
    assert failures.is_ongoing(2.0)
    assert not failures.is_ongoing(10.0)


def test_a_refuted_report_makes_all_checks_full_again():
    failures = MassFailure()
    for _ in range(4):
        failures.count_report(1.0)
    failures.refuted(1.1)
    assert not failures.is_ongoing(1.2)
    assert not any(failures.count_report(5.0) for _ in range(10))
