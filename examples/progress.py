"""A long operation that reports its progress and can be cancelled; see `docs/recipes.md`.

python examples/progress.py serve
python examples/progress.py watch
"""

import signal
import sys
import time

import covey.blocking as covey


def move(call):
    try:
        for position in range(call.value):
            time.sleep(0.1)
            yield position
    finally:
        print("the motor has stopped", flush=True)


if __name__ == "__main__":
    if sys.argv[1:] not in (["serve"], ["watch"]):
        sys.exit(
            "Give a role: python examples/progress.py serve, and in another terminal the same with watch"
        )

    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    signal.signal(signal.SIGINT, lambda *_: sys.exit(130))  # Ctrl-C leaves the blocks without a traceback.

    with covey.Node() as node:
        if sys.argv[1] == "serve":
            with node.serve("move", move, limit=1):
                node.forever()
        else:
            node.wait_for_service("move")
            with node.stream("move", 1000, timeout=10) as positions:
                for position in positions:
                    print(position)
                    if position == 3:
                        break  # Leaving the block cancels the handler.
