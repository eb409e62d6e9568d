"""A broker's retained messages and wills. `retention.py` has the object that owns the other parts.

Only `Retention` and its parts change retained messages. It applies the changes of the broker's own clients. Among the
parts, imports point down this list:

- `program_values.py`: applies the values, deletions and last words of programs and keepers.
- `presumed_wills.py`: retains the wills of a lost broker's clients, and withdraws them if it returns.
- `replication.py`: applies the statements of other brokers.
- `ownership.py`: adopts messages, and states them for other brokers.
- `ranking.py`: keeps messages in the mesh with the right dates and marks, and compares them with its values.
- `deliveries.py`: decides which subscribers still need a value.
- `reversals.py`, `retained_dates.py`, `retained.py`, `predecessors.py`: the records that they share
  (`retention_state.py`): what may have to be undone, dates by the present clock, the messages, and what those have
  replaced.
- `../times.py`: the kinds of time, and their relations.
"""
