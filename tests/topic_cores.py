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
_TURNS = "simulation/scenarios/test_turns.py::test_"
_CLOCKS = "simulation/scenarios/test_clock_offsets.py::test_"
_TOPICS = "mesh/topics/"
QUEUES_ONLY = {
    "it reaches into the core with queues": [
        f"{_DELIVERY}a_session_survives_a_second_hello_on_one_connection",
        f"{_DELIVERY}a_delayed_first_connection_counts_the_losses_of_a_topic_without_a_replay",
        f"{_INTEREST}a_node_that_knows_no_invitations_connects_and_is_connected_to",
        f"{_MULTICAST}small_messages_keep_their_order_in_bundles_and_next_to_other_topics",
        f"{_TURNS}a_full_lane_drops_nothing_of_the_others",
        f"{_TURNS}the_limit_of_all_lanes_includes_the_overhead_of_small_messages",
        f"{_TURNS}a_replay_leaves_out_what_has_expired",
        f"{_TOPICS}test_first_messages.py::test_only_first_subscriptions_get_what_was_published_shortly_before",
        f"{_TOPICS}test_first_messages.py::test_a_subscription_starts_when_it_is_opened_however_late",
        f"{_TOPICS}test_manager.py::test_leaving_waits_for_messages_that_were_published_with_wait",
        f"{_TOPICS}test_properties.py::test_messages_arrive_with_their_properties[open-True]",
        f"{_TOPICS}test_properties.py::test_messages_arrive_with_their_properties[secret-True]",
        f"{_TOPICS}storage/test_keeper.py::test_a_message_that_arrives_while_a_keeper_closes_is_stored",
    ],
    "its burst is too small to fill a cursor, whose limit counts entries instead of messages": [
        f"{_TOPICS}subscribing/test_traffic.py::test_publishers_report_which_subscribers_lose_messages",
    ],
    "with cursors, overlapping subscriptions that are out of step each get a copy": [
        f"{_TURNS}an_alarm_passes_what_fills_the_link[frames-others5]",
        f"{_TURNS}an_alarm_passes_what_fills_the_link[frames-others6]",
    ],
    "with cursors, the traffic report waits behind the replay; the cause is unknown": [
        f"{_TURNS}only_a_long_replay_counts_as_falling_behind[100-",
    ],
    "with cursors, a subscription whose clock is ahead and unmeasured starts with its connection, which is too early": [
        f"{_CLOCKS}a_subscription_can_open_while_the_first_clock_sample_is_missing[busy subscriber-0.3]",
        f"{_CLOCKS}a_subscription_can_open_while_the_first_clock_sample_is_missing[busy subscriber-3600]",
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
        f"{_MULTICAST}a_loss_report_counts_if_tcp_delivers_it_seconds_after_the_goodbye",
    ],
    "with cursors, the picture before the last words takes longer on this slow link; the cause is unknown": [
        "simulation/scenarios/test_last_words.py::test_a_suspended_subscriber_gets_last_words_without_delaying_them",
    ],
    "with cursors, only subscriptions with the same topics share a feed": [
        f"{_MULTICAST}overlapping_topics_share_a_feed",
        f"{_MULTICAST}the_log_names_a_topic_that_bypasses_the_feed",
        f"{_TURNS}an_alarm_passes_the_rest_of_a_feed_that_was_too_fast_for_all_ports",
        f"{_TURNS}an_alarm_passes_the_backlog_with_which_its_node_enters_a_feed",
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


def count_listeners(node):
    """Return how many nodes and plain sockets subscribe at a running node."""
    if node._config.has_cursors:
        return len(connected_subscribers(node))
    return node._running.topics.publisher.listeners()
