"""Plays every operation that needs another member against every way in which a member can be silent.

A *cell* is one world, in which the `job` runs an operation with default arguments, and ends. Its name has six parts, as
in `flush/needed/cable/met/idle/secret`::

    row       the operation, from `rows.py`
    who       needed: the `worker`, which the operation needs, is in the state
              other: the worker is healthy, and a `stranger` with other topics, services and groups is in the state
    state     well; block and stop, for 15 s; cable, for 8 s; wall, a lasting firewall like ufw that passes only mDNS
    meeting   met: the job has run for 20 s, and acts 0.1 s into the state; new: it starts 2 s into the state
    company   two: nobody else; idle: an idle member; twin: a member that does the worker's job too
              busy: a twin that blocks its event loop for the first 4 s of the state
    trust     secret or authority

`grades.py` judges the outcome, and `bad_cells.txt` lists the cells that are known to be bad.
"""
