"""Decides which value of a topic is current: kept and stored values, last words and deletions.

Plain messages need none of this. `current.py` has the rule that all readers share, and `ledger.py` applies it to a
subscription. `releases.py` ends a program's own value after a deletion. For reads, `coverage.py` compares the patterns
of keepers, and `retained_topics.py` remembers which topics have a keeper to wait for.

The parts that need a connection or a subscription are in the layers above: `retainer.py` and `authors.py`, the keepers'
answers in `publishing/`, and reads and last words in `subscribing/`.

`docs/internals/ordering.md` lists every rule with its reason and its file.

Terms:

- *holder*: a node that may have a topic's current value: a keeper, a broker, or a running program that keeps one.
- *head*: a keeper's record of which message is a topic's current value.
- *will*: last words.
- *successor*: a node whose newer value on a topic voids another's last words, such as its restarted program.
- *deletion*: an empty kept message that ends a topic's older values; unlike `forget`, also the stored ones of other
  nodes.
- *restored value*: one that is kept without being published, as by `Node.keep`.
- *mark*: a reserved property, which says that a message is a deletion, last words or a restored value.
- *forget notice, tombstone*: what `forget` leaves in cursors; its copy for keepers that were away.
- *replica*: a subscriber that holds a tombstone for its publisher.
- *ledger, rival*: a subscription's record of each topic, which filters duplicates from keepers and last words; a value
  in it that is not the current one.
"""
