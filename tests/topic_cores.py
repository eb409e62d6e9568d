"""Looks into the publisher of a running node."""

from __future__ import annotations


def connected_subscribers(node):
    """Return the connections that subscribers have to a running node."""
    return [*node._running.topics.publisher.recipients.subscribers]


def feed_members(node):
    """Return the UUIDs, as bytes, of the subscribers that get a running node's messages by multicast."""
    sessions = node._running.topics.publisher.recipients.sessions.values()
    return [one.uuid.bytes for one in sessions if one.seat is not None and one.seat.is_admitted]


def count_listeners(node):
    """Return how many nodes and plain sockets subscribe at a running node."""
    return len(connected_subscribers(node))
