"""`python -m covey` and the `covey` command."""

import gc
import os
import sys

_SHORT_COMMANDS = frozenset({"call", "find", "get", "peers", "pub"})


def main() -> int:
    """Run the command line and return its exit status."""
    command = next((word for word in sys.argv[1:] if not word.startswith("-")), "")
    is_short = command in _SHORT_COMMANDS
    # Imports create many long-lived objects, which every collection would traverse. A short command needs none.
    gc.set_threshold(200_000 if is_short else 50_000)
    from covey.system.limits import raise_file_limit
    from covey.tools.main import run

    raise_file_limit()
    status = run(sys.argv[1:])
    if is_short and _is_finished():
        # The node has left and the streams are flushed. Unloading 500 modules would only delay the shell.
        os._exit(status)
    gc.freeze()  # Otherwise the final collection at exit would traverse everything that the imports created.
    return status


def _is_finished() -> bool:
    """Whether the exit of the interpreter would neither wait for a thread nor return to a profiler or debugger."""
    import threading

    is_observed = sys.getprofile() or sys.gettrace() or "cProfile" in sys.modules
    return sum(not thread.daemon for thread in threading.enumerate()) == 1 and not is_observed


if __name__ == "__main__":
    sys.exit(main())
