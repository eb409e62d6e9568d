"""`python -m covey` and the `covey` command."""

from __future__ import annotations

import gc
import sys

_SHORT_COMMANDS = frozenset({"call", "find", "get", "peers", "pub"})


def main() -> int:
    """Run the command line and return its exit status."""
    is_short = not _SHORT_COMMANDS.isdisjoint(sys.argv[1:3])
    # Imports create many long-lived objects, which every collection would traverse. A short command needs none.
    gc.set_threshold(200_000 if is_short else 50_000)
    from covey.system.limits import raise_file_limit
    from covey.tools.main import run

    raise_file_limit()
    if is_short:
        from covey.mesh.preload import expect_short_life

        expect_short_life()
    status = run(sys.argv[1:])
    gc.freeze()  # otherwise the final collection at exit would traverse everything that the imports created
    return status


if __name__ == "__main__":
    sys.exit(main())
