from covey.transports.pgm.flow_control import FlowControl


def make() -> FlowControl:
    return FlowControl(0, 1000, 1.0, 4.0, 0.0)


def test_without_reports_a_sender_initially_sends_only_what_it_can_repair() -> None:
    flow = make()
    assert [flow.limit(now) for now in (0.0, 1.0, 3.99)] == [128, 378, 1125]
    assert flow.give_up(378, 0.5, 1.0) == 1.01
    assert flow.limit(4.0) is None


def test_the_sender_throttles_again_after_dropping_its_last_active_reporter() -> None:
    flow = make()
    flow.report("a", 400, 399, 100, 9.0)
    flow.report("a", 500, 499, 100, 10.0)
    flow.give_up(600, 10.0, 11.0)
    assert len(flow) == 0
    assert [flow.limit(now) for now in (11.0, 13.0, 15.0)] == [728, 1228, None]


def test_the_sender_does_not_throttle_after_its_last_reporter_leaves() -> None:
    flow = make()
    flow.report("a", 0, -1, 10, 0.1)
    flow.forget("a")
    assert flow.limit(0.2) is None


def test_the_slowest_reporter_sets_the_limit() -> None:
    flow = make()
    flow.report("a", 500, 499, 100, 1.0)
    assert flow.limit(1.0) == 600
    flow.report("b", 300, 299, 50, 1.0)
    assert flow.limit(1.0) == 350
    flow.report("b", 600, 599, 50, 1.0)
    assert flow.limit(1.0) == 600


def test_an_unrepaired_gap_also_limits_the_sender() -> None:
    flow = make()
    flow.report("a", 10, 2000, 500, 1.0)
    assert flow.limit(1.0) == 1011


def test_reordered_reports_do_not_lower_the_limit() -> None:
    flow = make()
    flow.report("a", 500, 499, 100, 1.0)
    flow.report("a", 400, 399, 100, 1.1)
    assert flow.limit(1.1) == 600


def test_a_reporter_without_progress_is_dropped() -> None:
    flow = make()
    flow.report("slow", 0, -1, 10, 1.0)
    flow.report("fast", 500, 499, 100, 1.0)
    assert flow.give_up(10, 2.0, 2.5) <= 3.0
    assert len(flow) == 2
    flow.give_up(10, 2.0, 3.0)
    assert (len(flow), flow.given_up) == (1, 1)
    assert flow.limit(3.0) == 600


def test_a_reporter_that_leaves_is_forgotten() -> None:
    flow = make()
    flow.report("a", 0, -1, 10, 1.0)
    flow.report("b", 300, 299, 10, 1.0)
    flow.forget("a")
    flow.forget("a")
    assert flow.limit(1.0) == 310


def test_the_table_is_bounded() -> None:
    flow = make()
    for number in range(10_000):
        flow.report(str(number), 0, -1, 10, 1.0)
    assert len(flow) <= 4096


def test_a_slow_receiver_keeps_its_full_timeout_but_forged_ones_do_not() -> None:
    flow = make()
    flow.report("slow", 0, -1, 10, 1.0)
    flow.report("slow", 5, 4, 10, 1.1)
    flow.give_up(100, 1.0, 2.2)
    assert len(flow) == 0
    flow.report("slow", 5, 4, 10, 2.3)
    flow.report("invented", 0, -1, 0, 2.3)
    flow.give_up(100, 2.3, 3.31)
    assert (len(flow), flow.given_up) == (0, 3)
    flow.report("slow", 5, 4, 10, 4.0)
    flow.report("another invention", 0, -1, 0, 4.0)
    flow.give_up(100, 4.0, 4.6)
    assert (len(flow), flow.given_up) == (1, 4)


def test_a_stalled_reporter_is_suspected_once_until_it_progresses() -> None:
    flow = make()
    flow.report("slow", 0, -1, 10, 1.0)
    flow.report("fast", 500, 499, 100, 1.0)
    for now in (2.0, 2.05, 2.2, 2.3):
        flow.give_up(10, 2.0, now)
        assert flow.pop_suspects() == (["slow"] if now == 2.2 else [])
    flow.report("slow", 5, 4, 10, 2.4)
    flow.give_up(15, 2.4, 2.6)
    assert flow.pop_suspects() == ["slow"]
