"""A `multiprocessing` pool whose workers publish their results; see `docs/recipes.md`.

python examples/pool.py
"""

import multiprocessing

import covey.blocking as covey


def open_node():
    global node
    node = covey.Node().open()
    node.wait_subscribed("squares")


def square(number):
    node.publish("squares", number * number, wait=True)
    node.flush()  # The pool ends its workers without warning.


if __name__ == "__main__":
    with covey.Node("collector") as collector, collector.subscribe("squares") as squares:
        with multiprocessing.Pool(2, initializer=open_node) as pool:
            pool.map(square, range(10))
        print(sorted(squares.next(timeout=10).value for _ in range(10)))
