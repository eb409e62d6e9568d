"""Calls every function, method and property of the stub. One that is added there must be added to a tour here."""

import ast
import inspect
import socket
import threading

import pytest

import covey.blocking as covey
from covey.blocking import api
from tests.blocking import stubs
from tests.waiting import blocking_until

T = {"timeout": 60}
ANY_PORT = "tcp://127.0.0.1:*"


def declared():
    """Yield the owner at run time, the name, and the name in the stub of everything that it declares."""
    classes = {name: api.blocking(kind) for kind, name in stubs.collect()[0].classes.items()}
    tree = ast.parse(stubs.FILE.read_text())
    yield from ((covey, node.name, node.name) for node in tree.body if isinstance(node, ast.FunctionDef))
    labels = {
        (classes[node.name], member.name): f"{node.name}.{member.name}"
        for node in tree.body
        if isinstance(node, ast.ClassDef)
        for member in node.body
        if isinstance(member, ast.FunctionDef) and member.name not in ("__init__", "__getattr__")
    }
    for kind in classes.values():
        for name in dir(kind):
            # A subclass may have its own copy of a method that the stub declares in a base.
            if found := [labels[base, name] for base in kind.__mro__ if (base, name) in labels]:
                yield kind, name, found[0]
    assert all(hasattr(kind, name) for kind, name in labels)


def spy(owner, name, on_call):
    """Return a replacement for a member that reports its use."""
    original = inspect.getattr_static(owner, name) if isinstance(owner, type) else getattr(owner, name)

    def call(*arguments, **options):
        on_call()
        if isinstance(original, api._Attribute):
            return original.__get__(*arguments, owner)
        return original(*arguments, **options)

    if isinstance(original, api._Attribute):
        return property(call)
    return staticmethod(call) if isinstance(original, staticmethod) else call


@pytest.mark.integration
def test_everything_in_the_stub_is_called(loopback, tmp_path, monkeypatch):
    members = list(declared())
    uncalled = {label for *_, label in members}
    spies = [spy(owner, name, lambda label=label: uncalled.discard(label)) for owner, name, label in members]
    for (owner, name, _), replacement in zip(members, spies, strict=True):
        monkeypatch.setattr(owner, name, replacement, raising=False)
    options = {"secret": covey.Secret.generate(), "interface": loopback}
    with covey.Node("a", **options) as a, covey.Node.from_environment("b", **options) as b:
        for tour in (tour_peers, tour_groups, tour_topics, tour_services):
            tour(a, b)
        tour_keeper_and_traffic(a, b, tmp_path)
        tour_files(a, b, tmp_path)
    tour_life_of_a_node(options)
    tour_dns_sd(loopback)
    for tour in (tour_pipeline, tour_request_reply, tour_pub_sub, tour_addressed, tour_datagrams, tour_proxy):
        tour()
    assert not uncalled, "never called: " + ", ".join(sorted(uncalled))


def reopen(create):
    """Use `open` and `close` instead of `with`."""
    opened = create()
    assert opened.open(**T) is opened
    opened.close()


def soon(receive):
    """Retry a non-blocking call until it succeeds, and return its result."""

    def attempt():
        try:
            return [receive()]
        except covey.WouldBlock:
            return None

    return blocking_until(attempt)[0]


def tour_peers(a, b):
    a.wait_for_peers(1, **T)
    b.wait_for_peers(1, **T)
    (peer,) = a.peers()
    assert (peer.name, peer.uuid, peer.public_key, a.mesh) == (b.name, b.uuid, b.public_key, b.mesh)
    a.connect(b.endpoint, uuid=b.uuid, public_key=b.public_key, **T)
    assert (a.why_alone(), a.unreached(), a.seen_at, a.certificate_of(peer)) == ("", {}, (), None)
    assert a.topics_port > 0
    assert b.uuid in [peer.uuid for peer in a.directory()]
    with pytest.raises(TimeoutError):
        a.forever(timeout=0.01)


def soon_joined(node, events):
    node.join("h", **T)
    return events.next(**T).group


def tour_groups(a, b):
    with b.events() as events:
        assert isinstance(next(iter(events)), covey.Entered)
        b.join("g", **T)
        assert b.groups == {"g"}
        blocking_until(lambda: a.shout("g", b"all", **T))
        assert events.next(**T).data == b"all"
        a.whisper("b", b"you", **T)
        assert (events.next(**T).data, events.missed) == (b"you", 0)
        b.leave("g", **T)
        events.aclose(**T)
    with b.events() as later:  # The first reader's stream has a class of its own.
        assert (next(iter(later)).peer.name, soon_joined(a, later)) == ("a", "h")
    reopen(b.events)
    with a.sealed_group("s") as group:
        with pytest.raises(TimeoutError):
            group.wait_members(5, timeout=0.01)
        with pytest.raises(TimeoutError):
            group.wait_change(timeout=0.01)
    reopen(lambda: a.sealed_group("t"))


def tour_topics(a, b):
    with b.subscribe("t") as messages:
        assert isinstance(messages, covey.Subscription)
        a.wait_subscribed("t", **T)
        a.wait_for_listeners(**T)
        a.publish("t", 1, **T)
        a.publish_many("t", [2, 3], **T)
        assert [next(iter(messages)).value, messages.next(**T).value, messages.next_many(**T)[0].value] == [
            1,
            2,
            3,
        ]
        messages.aclose(**T)
    reopen(lambda: b.subscribe("t"))
    received = []
    with b.subscribe("callback").on_message(received.append):
        a.wait_subscribed("callback", **T)
        a.publish("callback", 1)
        a.flush(**T)
        blocking_until(lambda: received)
    a.keep("kept", 4, **T)
    a.last_words("kept", 5, **T)
    assert [message.value for message in b.get("kept", **T)] == [4]
    assert b.current("unused") is None
    a.forget("kept", **T)
    for change in (lambda: a.retain("unkept", 6, **T), lambda: a.clear("unkept", **T)):
        with pytest.raises(covey.NotStored, match="no keeper"):
            change()
    assert b.get("kept", **T) == []
    assert a.statistics().published >= 3


def tour_services(a, b):
    with a.serve("double", lambda call: 2 * call.value):
        b.wait_for_service("double", **T)
        assert list(b.services()) == ["double"]
        assert b.call("double", 2, **T) == 4
        with b.map("double", [1, 1, 1]) as jobs:
            assert (next(iter(jobs)).value, jobs.next(**T).value) == (2, 2)
            jobs.aclose(**T)
        with b.call_all("double", 3) as answers:
            assert next(iter(answers)).value == 6
            with pytest.raises(StopIteration):
                answers.next(**T)
            answers.aclose(**T)
        with b.stream("double", 4) as items:
            assert (next(iter(items)), items.is_streamed) == (8, False)
            with pytest.raises(StopIteration):
                items.next(**T)
            items.aclose(**T)
    with a.serve("old", print) as serving:
        serving.rename("new")
        serving.drain = 3
        assert serving.drain == 3
        with pytest.raises(covey.OptionError, match="drain"):
            serving.drain = -1
        assert (serving.is_offered, a.own_services) == (True, {"new"})
    tour_catalog(a, b)
    reopen(lambda: b.call_all("double"))
    reopen(lambda: a.serve("other", print))
    reopen(lambda: b.stream("double"))
    reopen(lambda: b.map("double", []))


def tour_catalog(a, b):
    b.wait_settled(**T)
    with a.offer("web", 8080, check="none") as offer:
        assert b.find("web", count=1, **T) == b.instances()
        changes = b.follow("web")
        assert next(iter(changes))[0].port == 8080
        offer.set_tags(["v=2"], **T)
        assert "v=2" in changes.next(**T)[0].tags
        assert offer.tags == ("v=2",)
    reopen(lambda: a.offer("web", 8080, check="none"))


def tour_keeper_and_traffic(a, b, folder):
    with b.keeper("log/", folder / "log.sqlite") as keeper, b.traffic(nodes=True) as traffic:
        a.wait_subscribed("log/x", **T)
        a.publish("log/x", "stored")
        blocking_until(lambda: keeper.topics)
        assert keeper.missed == 0
        while not (traffic.topics() and traffic.nodes() and traffic.links()):
            traffic.wait_change()
        traffic.aclose(**T)
    reopen(lambda: b.keeper("other/", folder / "other.sqlite"))
    reopen(b.traffic)


def tour_files(a, b, tmp_path):
    (tmp_path / "file").write_bytes(b"1")
    covey.receive_files(a, tmp_path / "other", inbox="other").open(**T).close(**T)
    with covey.receive_files(a, tmp_path / "inbox") as arrivals:
        for outcome in ("updated", "unchanged"):
            assert [one.outcome for one in covey.send_files(b, tmp_path / "file", wait=60, **T)] == [outcome]
        assert arrivals.next(**T).outcome == "updated"
        assert next(iter(arrivals)).outcome == "unchanged"


def tour_life_of_a_node(options):
    node = covey.Node("first", **options).open(**T)
    changes = node.directory_changes()
    with covey.Node("second", **options):
        assert next(iter(changes)) is not None
    assert changes.next(**T) is not None
    assert changes.missed == 0
    node.close(**T)


def tour_dns_sd(loopback):
    kind = "_covey-tour._tcp"
    with covey.browse(kind, interfaces=loopback) as browser:
        with covey.advertise("printer", kind, 8080, interfaces=loopback) as advertised:
            assert next(iter(browser)).service.name == advertised.service.name
            browser.wait_resolved(**T)
            assert len(browser.services) == 1
        assert browser.next(**T).service.name == "printer"
    reopen(lambda: covey.browse(kind, interfaces=loopback))
    reopen(lambda: covey.advertise("scanner", kind, 8080, interfaces=loopback))


def linked(bound, connected):
    connected.connect(bound.bind(ANY_PORT, **T), **T)
    bound.wait_connected(**T)
    connected.wait_connected(**T)


def send_four(sender, data=b"x"):
    """Send a message with each of the four usual methods; yield after each."""
    yield sender.send(data, **T)
    yield sender.send_nowait(data)
    yield sender.send_multipart([data], **T)
    yield sender.send_multipart_nowait([data])


def tour_pipeline():
    with covey.Pull() as pull, covey.Push() as push, pull.events() as events:
        endpoint = pull.bind(ANY_PORT)
        push.connect(endpoint)
        assert (next(iter(events)), events.next(**T)) != (None, None)
        pull.wait_connected(**T)
        push.wait_connected(**T)
        list(send_four(push))
        assert push.send_many([b"x"] * 3, **T) == 3
        assert [pull.recv(**T), soon(pull.recv_nowait), next(iter(pull)), pull.next(**T)] == [b"x"] * 4
        assert [pull.recv_multipart(**T), soon(pull.recv_multipart_nowait)] == [[b"x"]] * 2
        assert list(pull.recv_many(**T)) == [b"x"]
        assert pull.statistics().messages_received == 7
        push.disconnect(endpoint, **T)
        pull.unbind(endpoint, **T)
        reopen(pull.events)
    assert pull.closed
    reopen(covey.Push)
    with covey.Pull(peer_info=True) as pull, covey.Push() as push:
        linked(pull, push)
        push.send(b"x")
        assert pull.recv_message(**T).frames == [b"x"]
    with covey.Gather() as gather, covey.Scatter() as scatter:
        linked(gather, scatter)
        assert [gather.recv(**T) for _ in send_four(scatter)] == [b"x"] * 4


def tour_request_reply():
    def receivers(one):
        yield one.recv(**T)
        yield soon(one.recv_nowait)
        yield one.recv_multipart(**T)[0]
        yield soon(one.recv_multipart_nowait)[0]
        yield one.recv_many(**T)[0]

    with covey.Rep() as rep, covey.Req() as req:
        linked(rep, req)
        questions, answers = receivers(rep), receivers(req)
        replies = (None for _ in range(2) for _ in send_four(rep, b"a"))
        for _ in range(5):
            req.send(b"q", **T)
            assert next(questions) == b"q"
            next(replies)
            assert next(answers) == b"a"


def tour_pub_sub():
    with covey.XPub() as pub, covey.XSub() as sub:
        linked(pub, sub)
        sub.subscribe(b"x")
        pub.wait_subscribed(b"x", **T)
        assert (pub.recv(**T), pub.topics_count, sub.topics_count) == (b"\1x", 1, 1)
        assert [sub.recv(**T) for _ in send_four(pub)] == [b"x"] * 4
        pub.send_many([b"x"], **T)
        assert sub.recv(**T) == b"x"
        assert [pub.recv(**T) for _ in send_four(sub, b"up")] == [b"up"] * 4
        sub.unsubscribe(b"x")
        assert pub.recv(**T) == b"\0x"
    with covey.XPub(xpub_manual=True) as pub, covey.Sub() as sub:
        linked(pub, sub)
        sub.subscribe(b"x")
        pub.recv(**T)
        pub.subscribe(b"x")
        pub.send(b"x")
        assert sub.recv(**T) == b"x"
        sub.unsubscribe(b"x")
        pub.recv(**T)
        pub.unsubscribe(b"x")
        assert pub.topics_count == 0
    with covey.Radio() as radio, covey.Dish() as dish:
        linked(radio, dish)
        dish.join("g")
        radio.wait_joined("g", **T)
        radio.send(b"x", "g", **T)
        radio.send_nowait(b"x", "g")
        radio.send_many([b"x"], "g", **T)
        assert [dish.recv_with_group(**T) for _ in range(3)] == [("g", b"x")] * 3
        dish.leave("g")
        assert dish.groups == ()


def tour_addressed():
    with covey.Router() as router, covey.Dealer(routing_id=b"d") as dealer:
        linked(router, dealer)
        dealer.send(b"x")
        assert list(router.recv_many(**T)) == [[b"d", b"x"]]
        router.send_multipart([b"d", b"x"], **T)
        router.send_multipart_nowait([b"d", b"x"])
        router.send_many([[b"d", b"x"]], **T)
        assert [dealer.recv(**T) for _ in range(3)] == [b"x"] * 3
        for send in (router.send, router.send_nowait):
            with pytest.raises(covey.UsageError):
                send(b"without an address")
    with covey.Peer() as first, covey.Peer() as second:
        number = second.connect_peer(first.bind(ANY_PORT), **T)
        second.wait_connected(**T)
        second.send_nowait(b"x", routing_id=number)
        for _ in range(3):
            second.send(b"x", routing_id=number, **T)
        received = [first.recv_from(**T), soon(first.recv_from_nowait), next(first), first.next(**T)]
        assert [data for _, data in received] == [b"x"] * 4
        with pytest.raises(covey.UsageError):
            first.recv(**T)
    with covey.Stream() as stream:
        port = int(stream.bind(ANY_PORT).rpartition(":")[2])
        with (
            socket.create_connection(("127.0.0.1", port), timeout=60) as client,
            client.makefile("rb") as file,
        ):
            address, _ = stream.recv_multipart(**T)
            stream.send_multipart([address, b"x"], **T)
            stream.send_multipart_nowait([address, b"y"])
            assert file.read(2) == b"xy"


def tour_datagrams():
    with covey.Dgram() as first, covey.Dgram() as second:
        address = first.bind("udp://127.0.0.1:*").removeprefix("udp://")
        second.bind("udp://127.0.0.1:*")
        second.send_to(address, b"x", **T)
        second.send_multipart([address.encode(), b"x"], **T)
        second.send_multipart_nowait([address.encode(), b"x"])
        assert [first.recv_from(**T)[1] for _ in range(3)] == [b"x"] * 3
        with pytest.raises(covey.UsageError):
            second.connect(f"udp://{address}", **T)


def tour_proxy():
    with covey.Push() as push, covey.Pull() as front, covey.Push() as back, covey.Pull() as pull:
        linked(front, push)
        linked(pull, back)
        proxy = covey.Proxy(front, back)
        running = threading.Thread(target=proxy.run, kwargs=T)
        running.start()
        proxy.pause()
        push.send(b"x")
        proxy.resume()
        assert pull.recv(**T) == b"x"
        proxy.stop()
        running.join()
        assert proxy.statistics().lost == 0
        with pytest.raises(TimeoutError):
            covey.proxy(front, back, timeout=0.01)
