import gc

from tests.transports.pgm.lines import count_lines


class Garbage:
    def __init__(self):
        self.cycle = self

    def __del__(self):
        self.cycle = None


def test_finalizers_do_not_count_as_work():
    def work():
        return list(map(list, [()] * 2 * gc.get_threshold()[0]))

    gc.collect()
    Garbage()
    assert count_lines(work) == 1
