"""Services: functions of a node that other nodes can call (`docs/internals/wire/services.md`).

`manager.py` checks and encodes the application's requests, and `dispatcher.py` passes each message of a peer to the
caller's or the provider's side. `sender.py` bundles the messages of both sides, and queues them while a peer's queue is
full; `pieces.py` cuts large ones. A call needs a task only if its handler is async or yields. `clocks.py` translates
deadlines to the provider's clock.

`scheduler.py` chooses the provider of every call, stream and job; its docstring lists the rules, and `open_call.py` has
its records. A call goes at once to a provider, and is recalled if another provider reports a free slot first. The
scheduler takes calls from a backlog: `call_queue.py` for calls and streams, and `worker_pool.py` for `map`.
`ranked_providers.py` keeps the providers in order, and `failure_guard.py` finds those that fail. `admission.py` is the
scheduler's counterpart at the provider, and reports free slots. `jobs.py` turns the attempts of `map` into results,
with `job_source.py` and `job_queue.py`; `job_state.py` has their records.

::

    call         manager.py → client.py (open calls, flow control) → call_queue.py → scheduler.py → sender.py → links
    map          jobs.py → worker_pool.py → scheduler.py → sender.py → links
    serve        dispatcher.py → provider.py (offers, draining) → admission.py → runner.py (the handler) → sender.py
    stream       runner.py → stream_writer.py (batches, credit) → sender.py; at the caller: client.py → stream_reader.py

Terms:

- *slot*: room for one running call at a provider, which has `limit` of them.
- *backlog, candidate*: the calls that wait at their caller; a scheduler's record of one provider.
- *open*: of a provider, that it has not reported that all its slots are taken.
- *reservation, grant*: a caller's request to be notified of free slots; the provider's report of free slots. Neither
  keeps a slot free for that caller.
- *prefetch*: to let short calls queue at a provider, beyond its slots.
- *recall*: to ask a provider to return a call that has not started.
- *lane*: the messages of one direction of a call, which stay in order.
"""

from covey.util.draining import DEFAULT_DRAIN as DEFAULT_DRAIN
