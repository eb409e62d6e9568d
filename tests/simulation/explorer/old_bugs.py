"""Brings back bugs that lost or reordered messages, to test whether the explorer finds them.

Each is named after the commit that fixed it. The code has changed since, so each undoes the fix's effect in memory: it
replaces one piece of text in a function.
"""

from __future__ import annotations
import __future__

import inspect
import pkgutil
import textwrap

OLD_BUGS = {
    # A message overtakes the report of the losses before it.
    "41b5cbe6": (
        "covey.mesh.topics.publishing.writer:TopicWriter._write_to_full",
        "if subscriber.counts and",
        "if False and",
    ),
    # A forwarded goodbye is discarded if a datagram has overtaken it.
    "8412528b": (
        "covey.discovery.announce.announcer:Announcer._handle_stale",
        "notice.kind == wire.KIND_GOODBYE",
        "False",
    ),
    # A peer that resumes from an old HELLO keeps its outdated subscription flag.
    "4bf9a69a": (
        "covey.mesh.zre.core:ZreCore._resume_session",
        "self.outbound.send_subscription_flag(record)",
        "pass",
    ),
    # An unanswered HELLO is never repeated. 3566aa19 refined this fix, so both are undone.
    "71fbd005": ("covey.mesh.zre.core:ZreCore.sighting", "and is_unanswered", "and False"),
    # A node that leaves during a handshake beyond the link says no goodbye there.
    "e7f2619c": ("covey.discovery.announce.announcer:Announcer.off_link_places", ", *answered]", "]"),
    # A changed advertisement is not repeated to a peer beyond the link that has missed it.
    "0011556a": ("covey.discovery.announce.announcer:Announcer.is_outdated", "known is not None", "False"),
    # Losses are not counted if a connection breaks before the first checkpoint.
    "dc2add13": (
        "covey.mesh.topics.subscribing.requests:Requests._request_totals",
        "if is_stream and",
        "if False and",
    ),
    # A subscription that awaits its replay also gets live messages, which come early and then again.
    "dc2add13-order": (
        "covey.mesh.topics.subscribing.source:TopicSource.pipe_opened",
        "if not self._is_plain:",
        "if self.session.checkpoint and not self._is_plain:",
    ),
    # A session ends if its connection breaks between HELLO and SUBSCRIBE, so the next gap is not counted.
    "dc2add13-session": (
        "covey.mesh.topics.publishing.subscriber:TopicSubscriber.may_resume",
        " or self.is_resuming",
        "",
    ),
    # A HELLO that a relay has held up takes a session back to an earlier state.
    "dc2add13-late": (
        "covey.mesh.topics.publishing.request_handler:RequestHandler._handle_hello",
        "self._has_newer_connection(subscriber, session)",
        "False",
    ),
    # A request that a broken connection has not sent goes out twice, and so does its catch-up.
    "29611352": ("covey.mesh.topics.subscribing.source:TopicSource.pipe_interrupted", "pipe.reset()", "pass"),
    # A message that came again before a second cut counts as missed.
    "4eafaecf": (
        "covey.mesh.topics.subscribing.session:TopicSession.unreplayed_losses",
        "return count - had",
        "return count",
    ),
    # A subscription that rejoins without a checkpoint lacks the kept values that undo last words.
    "daac907a": (
        "covey.mesh.topics.subscribing.requests:Requests.subscribe",
        "not cursor.needs_kept and not was_conflated",
        "not can_resume or (not cursor.needs_kept and not was_conflated)",
    ),
}


def _function_of(member):
    return member.fget if isinstance(member, property) else member


def bring_back(name):
    path, fixed, faulty = OLD_BUGS[name]
    function = _function_of(pkgutil.resolve_name(path))
    source = textwrap.dedent(inspect.getsource(function))
    assert source.count(fixed) == 1, f"{path} has changed; update {name} in {__file__}"
    code = compile(source.replace(fixed, faulty), f"<{name}>", "exec", __future__.annotations.compiler_flag)
    exec(code, function.__globals__, defined := {})
    function.__code__ = _function_of(defined[function.__name__]).__code__
