"""Plays the cells whose names match a regular expression, and exits with 1 if one is bad that is not known to be."""

import argparse
import re
import sys
from collections import Counter

from .cells import keys, play
from .grades import BAD_GRADES, grade, known_bad_cells


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.simulation.matrix", description=__doc__)
    parser.add_argument("pattern", nargs="?", default="", help="such as '^flush/needed/cable'")
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--all", action="store_true", help="print the good cells too")
    parser.add_argument("--debug", action="store_true", help="print covey's log")
    options = parser.parse_args()

    known = known_bad_cells()
    counts = Counter()
    status = 0
    for key in keys():
        if not re.search(options.pattern, str(key)):
            continue
        if options.debug:
            play(key, options.seed, shows_log=True)
        result = grade(key, options.seed)
        counts[result] += 1
        if result in BAD_GRADES and result != known.get(key):
            status = 1
        if options.all or result in BAD_GRADES:
            outcome = play(key, options.seed)
            reports = " ".join("; ".join(outcome.reports).split())
            print(f"{result} {key} {outcome.seconds:.1f} s {reports}", flush=True)
    print(", ".join(f"{count} {name}" for name, count in counts.most_common()))
    return status


if __name__ == "__main__":
    sys.exit(main())
