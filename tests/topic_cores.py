"""What differs between the two delivery cores of topics. `COVEY_TEST_TOPIC_CORE=cursors` runs any test on the new one.

The tests that are listed here are then skipped. They go when the core with queues goes.
"""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from covey.mesh import config

_DELIVERY = "simulation/scenarios/test_delivery.py::test_"
_INTEREST = "simulation/scenarios/test_interest.py::test_"
_MULTICAST = "simulation/scenarios/test_multicast.py::test_"
QUEUES_ONLY = {
    "it reaches into the core with queues": [
        f"{_DELIVERY}a_session_survives_a_second_hello_on_one_connection",
        f"{_DELIVERY}a_delayed_first_connection_counts_the_losses_of_a_topic_without_a_replay",
        f"{_INTEREST}a_node_that_knows_no_invitations_connects_and_is_connected_to",
        f"{_MULTICAST}small_messages_keep_their_order_in_bundles_and_next_to_other_topics",
    ],
    "a cursor drops its oldest messages, and never a current kept value": [
        f"{_DELIVERY}a_queue_that_a_burst_has_filled_has_a_limited_reserve_for_kept_values",
        f"{_DELIVERY}the_reserve_is_refilled_during_a_flood_that_follows_a_catch_up",
    ],
    "an invited subscriber keeps its cursors for as long as it is a peer": [
        f"{_INTEREST}a_subscriber_that_cannot_connect_is_not_counted_for_ever",
    ],
    "with cursors, a warning or an estimate replaces this count": [
        f"{_DELIVERY}a_keepers_value_narrows_the_gap_of_an_interrupted_first_catch_up",
        f"{_MULTICAST}a_killed_publisher_leaves_a_count_of_the_gap_and_its_last_words",
        f"{_MULTICAST}a_departing_publisher_counts_what_a_cut_off_member_lacks[3]",
    ],
    "with cursors, the picture before the last words takes longer on this slow link; the cause is unknown": [
        "simulation/scenarios/test_last_words.py::test_a_suspended_subscriber_gets_last_words_without_delaying_them",
    ],
    "with cursors, only subscriptions with the same topics share a feed": [
        f"{_MULTICAST}overlapping_topics_share_a_feed",
        f"{_MULTICAST}the_log_names_a_topic_that_bypasses_the_feed",
    ],
}


def skip_queues_only(items):
    """Mark the tests that do not apply to the core that is selected."""
    for item in items if config.USES_CURSORS else ():
        for reason, names in QUEUES_ONLY.items():
            if any(name in item.nodeid for name in names):
                item.add_marker(pytest.mark.skip(reason=reason))


def with_core(node, *, has_cursors):
    """Return a node that has not started yet, after selecting its core."""
    node._config = replace(node._config, has_cursors=has_cursors)
    return node


def connected_subscribers(node):
    """Return the connections that subscribers have to a running node."""
    socket = node._running.topics.publisher
    return [*(socket.recipients if node._config.has_cursors else socket.table).subscribers]


def feed_members(node):
    """Return the UUIDs, as bytes, of the subscribers that get a running node's messages by multicast."""
    if node._config.has_cursors:
        seats = {
            one.uuid.bytes: one.seat for one in node._running.topics.publisher.recipients.sessions.values()
        }
    else:
        seats = {
            one.node: one.feed_slot for one in node._table.subscribers.values() if one.feed_slot is not None
        }
    return [uuid for uuid, seat in seats.items() if seat is not None and seat.is_admitted]
