from uuid import UUID

from covey.discovery.beacon.replay import ReplayGuard

A, B, C = UUID(int=1), UUID(int=2), UUID(int=3)


def test_accepts_only_what_is_newer() -> None:
    authorization = ReplayGuard(10)
    assert [authorization.accept(A, sequence) for sequence in (0, 0, 5, 4, 5, 6)] == [
        True,
        False,
        True,
        False,
        False,
        True,
    ]


def test_tracks_senders_separately() -> None:
    authorization = ReplayGuard(10)
    assert authorization.accept(A, 9)
    assert authorization.accept(B, 1)


def test_is_bounded_and_evicts_the_least_recently_heard() -> None:
    authorization = ReplayGuard(2)
    for sender, sequence in ((A, 1), (B, 1), (A, 2), (C, 1)):
        authorization.accept(sender, sequence)
    assert len(authorization) == 2
    assert not authorization.accept(A, 2)
    assert authorization.accept(B, 1)
