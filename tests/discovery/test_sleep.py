from covey.discovery.sleep import SleepDetector


def test_a_suspended_machine_is_noticed_once() -> None:
    clocks = iter([(100.0, 150.0), (101.0, 151.0), (102.0, 752.0), (103.0, 753.0)])
    detector = SleepDetector(lambda: next(clocks))
    assert [detector.slept() for _ in range(3)] == [0, 600.0, 0]


def test_a_stopped_process_and_drift_are_not_a_suspend() -> None:
    clocks = iter([(100.0, 100.0), (110.0, 110.0), (111.0, 111.4)])
    detector = SleepDetector(lambda: next(clocks))
    assert [detector.slept() for _ in range(2)] == [0, 0]


def test_the_clocks_of_this_system_advance_together() -> None:
    assert SleepDetector().slept() == 0
