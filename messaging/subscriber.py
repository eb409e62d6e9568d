"""SUB and XSUB: receiving messages on subscribed topics (RFC 29)."""

from collections.abc import Sequence
from typing import Any, Unpack

from covey.options import Option
from covey.transports.link import Message
from covey.util.marks import fast_path

from .option_types import Arguments
from .pipe import Pipe
from .receiving import Receiver
from .sending import Payload, as_message, as_payload
from .shared_options import Conflating
from .subscriptions import PrefixSet, Topic, as_topic


class _Subscriber(Receiver[Any]):
    """Base class of SUB and XSUB: sends its topic prefixes to every publisher and filters messages by them."""

    peer_types = frozenset(("PUB", "XPUB"))

    invert_matching = Option(
        False, "Receive the messages that match no subscribed topic; both ends must set this.", number=74
    )

    def __init__(self, **options: Unpack[Arguments]) -> None:
        if "linger" not in options:
            options["linger"] = 0  # As in libzmq, closing need not wait until subscriptions are sent.
        super().__init__(**options)
        self._topics = PrefixSet()

    @property
    def topics_count(self) -> int:
        """Number of distinct subscribed topics."""
        return len(self._topics)

    def _subscribe(self, topic: bytes) -> None:
        self._topics.add(topic)
        # Repeated subscriptions are sent, too, as in libzmq: publishers keep a set.
        self._send_subscription(topic, subscribe=True)

    def _unsubscribe(self, topic: bytes) -> None:
        is_gone = self._topics.remove(topic)
        if is_gone:
            self.recheck()
        if is_gone or self.tells_every_unsubscribe():
            self._send_subscription(topic, subscribe=False)

    def tells_every_unsubscribe(self) -> bool:
        """Return whether a cancellation is sent even if the topic is still subscribed."""
        return False

    def _send_subscription(self, topic: bytes, *, subscribe: bool) -> None:
        for pipe in self._pipes:
            if pipe.link is not None:
                pipe.link.send_subscription(topic, subscribe=subscribe)

    def pipe_opened(self, pipe: Pipe) -> None:
        """Send the subscriptions to a publisher that has connected."""
        super().pipe_opened(pipe)
        for topic in self._topics.topics():
            if pipe.link is None:
                break
            pipe.link.send_subscription(topic, subscribe=True)

    def pipe_received(self, pipe: Pipe, messages: list[Message]) -> list[Any]:
        """Keep matching messages: a publisher may send others, for example just after a cancellation."""
        if self._topics.matches_all and not self.invert_matching:
            return messages
        matches = self._topics.matches
        wanted = not self.invert_matching
        return [
            message
            for message in messages
            if matches(message if isinstance(message, bytes) else message[0]) is wanted
        ]

    def is_wanted(self, message: Any) -> bool:
        """Return whether the message's topic is still subscribed."""
        topic = message if type(message) is bytes else message[0]
        return self._topics.matches(topic) is not self.invert_matching


class Sub(Conflating, _Subscriber):
    """Receives the messages whose first frame begins with a subscribed topic.

    ::

        async with covey.Sub() as news:
            await news.connect("tcp://127.0.0.1:5556")
            news.subscribe(b"weather")
            async for topic, text in news:
                print(text.decode())
    """

    socket_type = "SUB"
    connects_once = True

    def subscribe(self, topic: Topic = b"") -> None:
        """Subscribe to messages that begin with `topic`; an empty topic means all messages."""
        self._subscribe(as_topic(topic))

    def unsubscribe(self, topic: Topic = b"") -> None:
        """Undo one `subscribe` of the same topic; an unknown topic is ignored."""
        self._unsubscribe(as_topic(topic))


class XSub(_Subscriber):
    """A SUB that can also send: byte 01 and a topic to subscribe, byte 00 and a topic to cancel, or other messages.

    It receives every message that a publisher sends, such as a welcome message; only a SUB filters them again.
    """

    socket_type = "XSUB"

    xsub_verbose_unsubscribe = Option(
        False, "Send every cancellation, even if the topic is still subscribed.", number=115
    )

    @property
    def can_send(self) -> bool:
        """Always True, because an XSUB drops what a publisher has no room for."""
        return True

    def is_wanted(self, message: Any) -> bool:
        """Return True: an XSUB does not filter again."""
        return True

    def tells_every_unsubscribe(self) -> bool:
        """Return whether the option is set."""
        return self.xsub_verbose_unsubscribe

    def subscribe(self, topic: Topic = b"") -> None:
        """Send a subscription to `topic`."""
        self._subscribe(as_topic(topic))

    def unsubscribe(self, topic: Topic = b"") -> None:
        """Send a cancellation of `topic`."""
        self._unsubscribe(as_topic(topic))

    def pipe_received(self, pipe: Pipe, messages: list[Message]) -> list[Any]:
        """Keep all messages from a connection, and matching ones from multicast."""
        is_multicast = pipe.properties is not None and pipe.properties.everybody
        return super().pipe_received(pipe, messages) if is_multicast else messages

    @fast_path("send")
    async def send(self, data: Payload) -> None:
        """Send byte 01 or 00 and a topic, or another message, to the publishers."""
        self.send_nowait(data)

    @fast_path("send_multipart")
    async def send_multipart(self, frames: Sequence[Payload]) -> None:
        """Send a multipart message to the publishers."""
        self.send_multipart_nowait(frames)

    @fast_path("send")
    def send_nowait(self, data: Payload) -> None:
        """Send byte 01 or 00 and a topic, or another message, to the publishers, without waiting."""
        self._upstream(as_payload(data))

    @fast_path("send_multipart")
    def send_multipart_nowait(self, frames: Sequence[Payload]) -> None:
        """Send a multipart message to the publishers, without waiting."""
        self._upstream(as_message(frames))

    def _upstream(self, message: Message) -> None:
        self._check_open()
        if isinstance(message, bytes) and message[:1] == b"\x01":
            self._subscribe(message[1:])
        elif isinstance(message, bytes) and message[:1] == b"\x00":
            self._unsubscribe(message[1:])
        else:
            for pipe in self._pipes:
                self.offer(pipe, message)
            self._flusher.queued(len(self._pipes))
