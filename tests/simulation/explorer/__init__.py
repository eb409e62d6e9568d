"""Generates scenarios from seeds, and checks the manual's promises in each. `python -m tests.simulation` runs it.

| module | what a seed chooses there |
| --- | --- |
| `layouts.py` | the network, and the limits of buffers |
| `security.py` | the security mode, and when keys change |
| `members.py`, `programs.py` | what each process does with its node |
| `interest.py`, `sensors.py` | topics that appear late, and publishers that live for a moment |
| `faults.py` | what goes wrong, and at which moment |
| `trials.py` | a transition that is set up and interrupted on its own, at the end |
| `drills.py` | single situations with an exact outcome, which every fourth seed plays instead of random faults |
| `state.py` | with `--state`, how programs, keepers and brokers change a few topics while they come and go |

`scenario.py` runs them, and `invariants.py` states what must hold; `streams.py` checks each message, and
`requests.py` each call and job. For `--state`, `holders.py` follows keepers and brokers, and `writes.py` the writers.
`old_bugs.py` brings fixed bugs back, to test the explorer itself, and `server.py` runs those tests without importing
covey for each.
"""
