"""Bugs that covey has had or could easily have, to test whether the explorer finds them. `--undo NAME` injects one.

Each changes covey in memory. Most replace or wrap one attribute, so that they survive a rewording of the code. Only
those that sit in the middle of a function replace a piece of its text.
"""

import __future__

import asyncio
import inspect
import pkgutil
import textwrap
from collections.abc import Callable
from typing import NamedTuple

from msgspec.structs import replace

import covey


class Bug(NamedTuple):
    inject: Callable[[], None]
    promise: str
    """The violation by which the explorer reports it."""
    aim: str
    """Options with which the explorer finds it within a few seeds. Empty if it needs a rare coincidence."""
    first_seed: int
    """Where a search begins, because earlier seeds lack a condition or need more CPU time."""


OLD_BUGS = {}


def _bug(promise, aim="", first_seed=1):
    def register(inject):
        OLD_BUGS[inject.__name__.replace("_", "-")] = Bug(inject, promise, aim, first_seed)
        return inject

    return register


def _replace(path, value):
    """Replace an attribute, given as `module:name` or `module:Class.name`, and return the original."""
    original = pkgutil.resolve_name(path)
    owner, _, name = path.replace(":", ".").rpartition(".")
    setattr(pkgutil.resolve_name(owner), name, value)
    return original


def _wrap(path, wrapper):
    """Replace a method by `wrapper(original, self, ...)`."""
    original = _replace(path, lambda *arguments, **options: wrapper(original, *arguments, **options))


def _disable(path, result=None):
    _replace(path, lambda *_, **__: result)


def _reword(path, fixed, faulty):
    function = pkgutil.resolve_name(path)
    source = textwrap.dedent(inspect.getsource(function))
    assert source.count(fixed) == 1, f"{path} has changed; update {__file__}"
    code = compile(source.replace(fixed, faulty), f"<{path}>", "exec", __future__.annotations.compiler_flag)
    defined = {}
    exec(code, function.__globals__, defined)
    function.__code__ = defined[function.__name__].__code__


# Membership


@_bug("exits", "--drills brief-outages")
def one_failed_probe_removes_a_peer():
    _replace("covey.mesh.peers.failure_detector:_PROBES", 1)


@_bug("exits", "--drills roaming")
def expired_is_ignored():
    _wrap(
        "covey:Node.__init__", lambda init, *arguments, expired=None, **options: init(*arguments, **options)
    )


@_bug("exits", "--drills long-stop")
def stopped_peer_is_kept_half_as_long():
    def halve(init, *arguments):
        halved = [
            replace(one, expired=one.expired / 2) if hasattr(one, "expired") else one for one in arguments
        ]
        init(*halved)

    _wrap("covey.mesh.peers.failure_detector:FailureDetector.__init__", halve)


@_bug("exits", "--drills hearsay", first_seed=2)
def indirect_acks_are_ignored():
    _disable("covey.mesh.peers.failure_detector:FailureDetector.handle_indirect_ack")


@_bug("listeners", "--nodes 2 --trial change-of-interest", first_seed=8)
def resumed_peer_keeps_an_old_subscription_flag():
    _reword(
        "covey.mesh.zre.core:ZreCore._resume_session", "self.outbound.send_subscription_flag(record)", "pass"
    )


@_bug("exits")
def overtaken_goodbye_is_discarded():
    path = "covey.discovery.announce.announcer:Announcer._handle_stale"
    _reword(path, "notice.kind == wire.KIND_GOODBYE", "False")


@_bug("meeting")
def unanswered_hello_is_not_repeated():
    _disable("covey.mesh.zre.core:ZreCore._patience", float("inf"))


@_bug("exits")
def no_goodbye_during_a_remote_handshake():
    _reword("covey.discovery.announce.announcer:Announcer.off_link_places", "**self._challenges, ", "")


@_bug("views")
def missed_advertisement_is_not_repeated():
    _disable("covey.discovery.announce.announcer:Announcer.is_outdated", False)


# Topics


@_bug("order", "--nodes 2 --trial replay")
def replay_starts_too_early():
    """Either the cursor or the reader would prevent duplicates, so both fail."""

    def forget_position(subscribe, protocol, subscription):
        if reader := getattr(protocol._streams.get(subscription.id), "reader", None):
            reader.position = min(reader.position, 1)
        subscribe(protocol, subscription)

    _wrap("covey.mesh.topics.subscribing.native:NativeProtocol.subscribe", forget_position)


@_bug("count", "--nodes 2 --trial first-catch-up", first_seed=6)
def losses_count_twice():
    path = "covey.mesh.topics.inbox:Inbox.lose"
    _wrap(path, lambda lose, subscription, count, *rest: lose(subscription, 2 * count, *rest))


@_bug("count", "--nodes 2 --trial resumption")
def message_overtakes_its_loss_report():
    def count_later(count, *arguments):
        asyncio.get_running_loop().call_later(1, count, *arguments)

    _wrap("covey.mesh.topics.subscribing.delivery:Delivery.count", count_later)


@_bug("count", "--nodes 2 --trial first-catch-up", first_seed=6)
def losses_in_a_first_catch_up_are_not_counted():
    def count_unless_first(count, delivery, stream, *arguments):
        if stream.is_complete:
            count(delivery, stream, *arguments)

    _wrap("covey.mesh.topics.subscribing.delivery:Delivery.count", count_unless_first)


@_bug("waiting", "--drills full-queue", first_seed=3)
def full_queue_drops_waited_messages():
    _replace("covey.mesh.topics.log.batch:WAITED", 0)


@_bug("delivery", "--drills full-queue", first_seed=3)
def full_queue_drops_kept_values():
    _disable("covey.mesh.topics.log.log:Log.is_kept", False)


@_bug("delivery", "--nodes 2 --trial first-catch-up", first_seed=6)
def kept_values_do_not_undo_last_words():
    _disable("covey.mesh.topics.log.log:Log.repeat_kept", [])


@_bug("last words", "--drills last-words")
def last_words_follow_a_goodbye():
    path = "covey.mesh.topics.publishing.publication:Publication.publish_wills"
    _wrap(path, lambda publish, publication, has_failed: publish(publication, has_failed=True))


@_bug("latest", "--drills latest", first_seed=2)
def latest_holds_the_oldest_message():
    def keep_first(put_many, subscription, messages, *arguments, **options):
        waiting = dict(subscription._newest)
        put_many(subscription, messages, *arguments, **options)
        subscription._newest.update(waiting)

    _wrap("covey.mesh.topics.latest:LatestSubscription.put_many", keep_first)


@_bug("flush", "--drills flush")
def flush_needs_no_acknowledgement():
    async def only_write(publication):
        publication.batcher.log.flush()

    _replace("covey.mesh.topics.publishing.publication:Publication.flush", only_write)


@_bug("turns", "--drills turns")
def subscriptions_take_no_turns():
    _disable("covey.mesh.topics.log.multiplexer:Multiplexer._has_room", True)


@_bug("age", "--drills max-age")
def max_age_is_ignored():
    def expire_nothing(refresh, cursor, arrival, **options):
        refresh(cursor, 0, **options)

    _disable("covey.mesh.topics.inbox:Inbox.has_expired", False)
    _wrap("covey.mesh.topics.log.cursor:Cursor.refresh", expire_nothing)


@_bug("current", "--drills current-value")
def last_value_to_arrive_is_current():
    _disable("covey.mesh.topics.state.ledger:Ledger._schedule_repeat")


@_bug("strangers", "--drills strangers")
def unneeded_connections_stay_open():
    _disable("covey.mesh.topics.subscribing.manager:SubscriptionManager._review")


# Services


@_bug("calls", "--drills lost-provider")
def calls_outlive_their_provider():
    def without_calls(exited, caller, uuid):
        calls_to = caller._calls_to
        caller._calls_to = {}
        exited(caller, uuid)
        caller._calls_to = calls_to

    _wrap("covey.mesh.services.client:Caller.exited", without_calls)


@_bug("handlers", "--drills lost-provider")
def cut_off_call_runs_again():
    async def retry(call, *arguments, **options):
        try:
            return await call(*arguments, **options)
        except covey.ProviderGone:
            return await call(*arguments, **options)

    _wrap("covey:Node.call", retry)


@_bug("reconnection", "--drills reconnection")
def unacknowledged_messages_are_released():
    def forgetfully(redial, connection, endpoint):
        connection.release(0)
        redial(connection, endpoint)

    _wrap("covey.mesh.connections.outgoing:OutgoingConnection.redial", forgetfully)


@_bug("draining", "--drills draining")
def services_are_not_drained():
    _wrap(
        "covey:Node.serve", lambda serve, *arguments, **options: serve(*arguments, **options | {"drain": 0})
    )


@_bug("busy-worker", "--drills busy-worker")
def busy_worker_is_dropped():
    _disable("covey.mesh.services.dispatcher:ServiceDispatcher.has_calls", False)


@_bug("handlers", "--drills cancellation")
def cancelled_handler_continues():
    _disable("covey.mesh.services.provider:Provider.handle_forget")


# State


@_bug("last write", "--state", first_seed=5)
def values_are_ranked_by_timestamp():
    _replace("covey.mesh.topics.state.current:sent_of", lambda message: message.published)


@_bug("convergence", "--state", first_seed=7)
def keepers_ignore_each_other():
    def add(original, store, rows):
        return original(store, [row for row in rows if row.role.name != "COPY"])

    _wrap("covey.mesh.topics.storage.store:MessageStore.add", add)
