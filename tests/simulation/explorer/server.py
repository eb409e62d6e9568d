"""Imports the explorer once, and runs it in a forked process for each line of the input.

A line is a JSON list of the explorer's arguments, and the answer is a line with its exit status. The server's only
argument is the file that receives the output of each run. Its environment must have PYTHONHASHSEED=0.
"""

import json
import multiprocessing
import os
import sys

from ..__main__ import main
from ..world.patching import import_covey


def explore(arguments, path):
    with open(path, "w") as output:
        for stream in (sys.stdout, sys.stderr):
            os.dup2(output.fileno(), stream.fileno())
    sys.argv[1:] = arguments
    sys.exit(main())


def serve(path):
    import_covey()
    for line in sys.stdin:
        explorer = multiprocessing.get_context("fork").Process(target=explore, args=(json.loads(line), path))
        explorer.start()
        explorer.join()
        print(explorer.exitcode, flush=True)


if __name__ == "__main__":
    serve(sys.argv[1])
