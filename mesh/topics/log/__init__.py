"""How a message gets from its publisher to a subscription: one log, and a cursor for each subscription. No I/O.

A *position* is a timestamp of the publisher. Its timestamps strictly increase, so they order all its messages. In
addition, the messages of each topic have *numbers*, from 1 on, which show how many are missing.

1. Every message passes through a cursor, which needs no connection.
2. A frame covers the positions `(after, until]`. A reader takes it only if `after <= position < until`, so a carrier
   may lose, repeat or delay it.
3. Only `Cursor.compact` leaves messages out. Its result keeps the last number of each topic.
4. Only `Reader` counts a subscription's losses, by subtracting numbers.

A *forget notice* is the row that `Node.forget` leaves among the messages. It has no number, so no gap would reveal its
loss, and rule 3 therefore spares it. It differs from a *deletion* (`state/current.py`), which is an ordinary kept
message.

| module | holds |
| --- | --- |
| `batch.py` | messages that are encoded once for all subscriptions |
| `log.py` | the topics (`topic.py`); it appends each new batch to the cursors that match |
| `recent.py` | the newest batches, for subscriptions that have no cursor yet |
| `catch_up.py` | the batches with which a new cursor begins |
| `cursor.py` | the batches that one subscription lacks: the only queue of a publisher |
| `multiplexer.py` | the cursors of one connection, which take turns within its window |
| `overlap.py` | the exceptions to equal turns, for viewers that are out of step with plain subscriptions |
| `budget.py` | the rates that decide when those exceptions apply |
| `frames.py` | what both ends send |
| `reader.py` | what one subscription has received from one publisher |

Terms:

- *batch, row*: consecutive messages of a publisher, encoded once for all subscriptions; one of them, or a forget
  notice.
- *cursor*: the publisher's queue of the batches that one subscription lacks.
- *recent batches, floor*: the newest batches of a log, from which new cursors are filled; the position after which they
  are complete.
- *loose batch*: one that a full cursor may drop.
- *compact, summary*: to replace batches of a cursor by their numbers and the rows that must survive; the result.
- *final numbers*: the summaries with which a closing publisher accounts for what it could not send.
- *evict*: to remove a topic from a full log, so that its numbers start again. No value is lost.
- *viewer, consumer*: a cursor with `latest` or `max_age`; a plain cursor of the same connection that wants the same
  messages.
- *outlet, carrier*: what takes a cursor's batches; the connection or feed that transports them.
- *multiplexer*: the usual outlet, which shares one connection among its cursors.
- *poll, window*: a publisher's request for an acknowledgement; its limit for the bytes that are not acknowledged yet.
"""
