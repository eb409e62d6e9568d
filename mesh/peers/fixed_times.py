"""RFC 36's fixed timeouts, for nodes that neither announce themselves nor answer datagrams."""

from __future__ import annotations

from math import inf

from ..peer import Timings
from .record import LinkState, PeerRecord, PeerState


def has_fixed_times(record: PeerRecord) -> bool:
    """Whether only the fixed timeouts apply to a node: it is a plain ZRE peer, or not a peer yet."""
    return not record.is_ready or not record.speaks_covey


def fixed_times(record: PeerRecord, timings: Timings) -> tuple[float, float, float]:
    """Return when to send PING, when the peer becomes evasive, and when it is dead; infinite for never.

    A peer with a broken connection is dead `evasive` seconds after it was last heard, and at most
    `expired` seconds after the break, because beacons may be replayed. A peer that has become unreachable
    gets twice `evasive` seconds. So does a node that sent HELLO but was never reached, after which its
    messages are delivered anyway.
    """
    heard_at, unreached = record.heard_at, min(2 * timings.evasive, timings.expired)
    if not record.is_ready:
        return inf, inf, record.met_at + unreached if record.hello_size else heard_at + timings.expired
    ping_at = inf if record.is_pinged else heard_at + timings.ping
    evasive_at = heard_at + timings.evasive if record.state is PeerState.ALIVE else inf
    if record.link is LinkState.UP:
        return ping_at, evasive_at, heard_at + timings.expired
    if record.link is LinkState.CONNECTING:
        return ping_at, evasive_at, heard_at + unreached
    silent = max(heard_at, record.link_since) + timings.evasive
    return ping_at, evasive_at, min(silent, record.link_since + timings.expired)
