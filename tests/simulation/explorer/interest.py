"""Topics that concern only one member and appear late, so that connections which follow interest come late too.

A member's *inbox* is a prefix that only it subscribes to by name. An *order* is a new topic below it.
"""

import asyncio
import itertools
from math import inf

from .programs import READING_PAUSE, subscribe

_ORDER_NUMBERS = itertools.count()


def inbox_of(member):
    return f"s/for-{member.name}/"


def read_inbox(member):
    return subscribe(inbox_of(member))


def new_order(member):
    """Return a topic that has never been published."""
    return f"{inbox_of(member)}order{next(_ORDER_NUMBERS)}"


async def give_orders(run):
    """Publish on a new topic now and then, also after healing."""
    others = [member for member in run.scenario.members if member is not run.member and not member.is_seed]
    while run.scenario.departures_at is None:
        topic = await give_order(run, run.random.choice(others), run.random.choice((1, 1, 5)))
        run.add(lambda _, topic=topic: _check_order_soon(run, topic))
        await run.pause(5)


async def give_order(run, member, count, size=8):
    """Publish on a new topic and return it. The result of `publish` counts subscribers, whether connected or not."""
    scenario = run.scenario
    topic = new_order(member)
    others = [other for other in scenario.runs.values() if other is not run]
    # A node learns the patterns of its peers only once it has begun to publish.
    began_at = min((log[0][0] for log in run.published.values() if log), default=inf)
    is_informed = began_at + scenario.invariants.meeting_time <= scenario.now
    least = len({stream.run for stream in _settled_subscriptions(run, topic, scenario.now)}) * is_informed
    # A departed subscriber may still be queued for, so only its matching subscription is certain.
    most = sum(any(stream.matches(topic) for stream in other.all_streams) for other in others)
    for _ in range(count):
        if not least <= (result := await run.publish(topic, size)) <= most:
            what = f"{run.name} publishes {topic} to {result} subscribers, not to between {least} and {most}"
            scenario.timeline.violation("new topics", what)
    return topic


async def _check_order_soon(run, topic):
    await asyncio.sleep(run.scenario.invariants.order_time + READING_PAUSE)
    while _is_sending_backlog(run):  # noqa: ASYNC110 - no event reports it
        await asyncio.sleep(1)
    check_order(run, topic)


def _is_sending_backlog(run):
    """Return whether a run's new messages may still be queued behind those from an outage."""
    scenario = run.scenario
    streams = [stream for reader in scenario.runs.values() for stream in reader.streams]
    since = scenario.now - scenario.invariants.meeting_time
    return any(stream.backlog_at.get(run, -inf) > since for stream in streams)


def check_order(run, topic):
    """Check that a new topic has reached each subscription that no fault has affected since before it began."""
    (sent_at, _), *_ = run.published[topic]
    for stream in _settled_subscriptions(run, topic, sent_at):
        if not stream.has_all(run, topic):
            run.scenario.timeline.violation("new topics", f"{stream} lacks {topic} of {run.name}")


async def leave_will(run, member):
    """Set last words on a new topic. The subscriber must get them, even if the run is killed right afterwards."""
    topic = f"{inbox_of(member)}{run.name}/will"  # With `latest`, those of two runs would replace each other.
    await run.node.last_words(topic, run.name, always=True)
    run.will_readers = _settled_subscriptions(run, topic, run.scenario.now)


def check_wills(scenario):
    """Check that the last words of `leave_will` have arrived once. Their runs must have exited everywhere."""
    for run in scenario.runs.values():
        for stream in run.will_readers:
            if stream.run.is_alive and (count := stream.wills[run]) != 1:
                scenario.timeline.violation(
                    "new topics", f"{stream} has {count} last words of {run.name}, not 1"
                )


def check_connections(scenario, runs):
    """Check that no subscriber of a large mesh stays connected to a publisher that has nothing for it."""
    since = scenario.now - scenario.invariants.meeting_time
    publishers = sum(bool(run.published or run.unnumbered_topics) for run in runs)
    for reader, publisher in itertools.permutations(runs, 2):
        if reader.small_mesh >= publishers or reader.is_keeper or publisher.is_keeper:
            continue
        # Interests travel in datagrams, and "nodes keep permanent connections to nodes that no datagram reaches".
        if not reader.node._running.connections.announcer.is_present(publisher.uuid):
            continue
        topics = [*publisher.published, *publisher.unnumbered_topics]
        streams = [stream for stream in reader.all_streams if stream.closed_at > since]
        is_interested = any(stream.matches(topic) for stream in streams for topic in topics)
        # The connection may have been opened by either side, or run through a seed, so no socket identifies it.
        if (
            streams
            and not is_interested
            and publisher.uuid in reader.node._running.topics._subscribing._connections
        ):
            scenario.timeline.violation("interest", f"{reader.name} stays connected to {publisher.name}")


def _settled_subscriptions(run, topic, since):
    invariants = run.scenario.invariants
    readers = [other for other in run.scenario.runs.values() if other is not run and other.is_alive]
    return [
        stream
        for reader in readers
        if invariants.is_settled(run, reader, since)
        for stream in reader.streams
        if stream.matches(topic) and stream.opened_at + invariants.meeting_time <= since
    ]
