"""Counting refusals, and rate-limiting their reports."""

import pytest

from covey.mesh import Offence, Refused
from covey.mesh.trust.audit import Audit


@pytest.mark.promise("refusals")
def test_repeats_are_aggregated() -> None:
    reports: list[Refused] = []
    audit = Audit(reports.append)
    for second in range(25):
        audit.note(Offence.HANDSHAKE, f"10.0.0.9:{40_000 + second}", "", "unknown key", float(second))
    assert [(report.source, report.count, report.total) for report in reports] == [
        ("10.0.0.9:40000", 1, 1),
        ("10.0.0.9:40010", 10, 11),
        ("10.0.0.9:40020", 10, 21),
    ]
    assert audit.counts()["handshake"] == 25


def test_different_offences_are_reported_separately() -> None:
    reports: list[Refused] = []
    audit = Audit(reports.append)
    audit.note(Offence.PERMISSION, "a:1", "kitchen", "may not publish on 'x'", 0.0)
    audit.note(Offence.PERMISSION, "a:1", "cellar", "may not publish on 'x'", 0.0)
    audit.note(Offence.REPLAY, "a", "", "a recorded announcement", 0.0)
    assert [report.offence for report in reports] == [Offence.PERMISSION, Offence.PERMISSION, Offence.REPLAY]
    assert [report.total for report in reports] == [1, 2, 1]


@pytest.mark.promise("refusals")
def test_reports_are_rate_limited() -> None:
    reports: list[Refused] = []
    audit = Audit(reports.append)
    for number in range(10_000):
        audit.note(
            Offence.HANDSHAKE, f"10.{number >> 8}.{number & 255}.1:5", "", "unknown key", number / 1000
        )
    assert 50 <= len(reports) <= 50 + 10 * 10 + 1
    assert audit.counts()["handshake"] == 10_000
    assert len(audit._reported) <= 1024


def test_refusals_are_counted_by_source_and_reason_for_a_bounded_number_of_sources() -> None:
    audit = Audit(lambda _: None)
    for port in (1, 2):
        audit.note(Offence.HANDSHAKE, f"10.0.0.9:{port}", "", "unknown key", 0.0)
    for number in range(10_000):
        audit.note(Offence.REPLAY, f"10.{number >> 8}.{number & 255}.1", "", "recorded", 0.0)
    refusals = audit.refusals()
    assert refusals["handshake", "10.0.0.9", "unknown key"] == 2
    assert len(refusals) <= 201
    assert sum(refusals.values()) == 10_002


def test_source_addresses_are_normalized() -> None:
    reports: list[Refused] = []
    audit = Audit(reports.append)
    for source in ("10.0.0.9:40000", "tcp://10.0.0.9:5000", "10.0.0.9"):
        audit.note(Offence.PERMISSION, source, "cellar", "may not publish on 'x'", 0.0)
    assert [report.source for report in reports] == ["10.0.0.9:40000"]
    audit.note(Offence.PERMISSION, "tcp://[fe80::1]:5000", "cellar", "may not publish on 'x'", 0.0)
    assert reports[-1].source == "[fe80::1]:5000"
    assert audit.refusals()["permission", "10.0.0.9", "may not publish on 'x'"] == 3


def test_a_source_that_varies_its_reason_cannot_suppress_other_reports() -> None:
    reports: list[Refused] = []
    audit = Audit(reports.append)
    for number in range(10_000):
        audit.note(Offence.HANDSHAKE, "10.0.0.66:5", "", f"an unknown key, {number}", number / 1000)
    assert len(reports) <= 10 + 10 + 1
    audit.note(Offence.REVOKED, "10.0.0.9:5", "bad", "a revoked key of bad", 10.0)
    assert reports[-1].who == "bad"
    refusals = audit.refusals()
    assert refusals["revoked", "10.0.0.9", "a revoked key of bad"] == 1
    assert len(refusals) <= 22
    assert refusals["handshake", "10.0.0.66", "others"] == 10_000 - 20
