"""One ZMTP connection, sans-I/O: greeting, handshake, traffic, heartbeats.

States::

    GREETING ──► HANDSHAKE ──► TRAFFIC
        └────────────┴───────────┴────► CLOSED

The owner passes received data to `receive_data`, then processes `next_event` until it returns None and sends
`data_to_send`. It calls `handle_timeout` at the time that `next_timeout` returns. After any exception, it
must send what `data_to_send` still returns, then close.

Spec: RFC 37; where libzmq deviates, covey follows libzmq.
"""

import enum
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from msgspec import field

from covey.errors import (
    AuthenticationFailed,
    CoveyError,
    HandshakeFailed,
    HandshakeTimeout,
    MechanismMismatch,
    PeerRefused,
    ProtocolError,
)
from covey.security.commands import printable
from covey.security.mechanism import (
    AuthenticationReply,
    BufferFactory,
    Mechanism,
    MechanismState,
    Sealing,
    new_buffer,
)
from covey.util.values import Value

from .commands import (
    decode_missed,
    decode_ping,
    encode_missed,
    encode_ping,
    encode_pong,
    group_message,
    subscription_message,
)
from .constants import CANCEL, COMMAND, ERROR, JOIN, LEAVE, LISTENER, MISSED, PING, SUBSCRIBE
from .events import AuthenticationNeeded, ConnectionEvent, HandshakeDone, PeerProperties, WrongListener
from .frames import FrameDecoder, Message, encode_command, encode_frame_header, encode_messages, split_frame
from .greeting import Greeting
from .heartbeat import Heartbeat, earlier
from .legacy import V1Decoder, encode_v1, split_v1, v1_overhead
from .sealed import (
    INNER_COMMAND,
    SEAL_OVERHEAD,
    Buffers,
    SealedFrames,
    SealedStream,
    seal_messages,
    split_handshake,
)
from .version import PeerVersion, VersionExchange


class ConnectionConfig(Value):
    """The settings of a connection, from its socket's options. Durations are in seconds, 0 for never."""

    socket_type: str
    peer_types: frozenset[str]
    """Socket types that are accepted at the other end."""
    handshake_timeout: float = 30.0
    times_handshake_steps: bool = False
    """Whether that timeout starts over with each step of the peer. Only for connections that this end opens."""
    heartbeat_interval: float = 0.0
    heartbeat_timeout: float = 0.0
    heartbeat_ttl: float = 0.0
    max_message_size: int = -1
    """Largest frame body in bytes, -1 for no limit."""
    skips_oversized: bool = False
    """Whether the owner accepts `frames.SKIPPED` for a frame that does not fit in memory."""
    takes_subscriptions: bool = False
    """Whether to accept SUBSCRIBE and CANCEL (PUB, XPUB), or with `by_group` JOIN and LEAVE."""
    by_group: bool = False
    """Whether subscriptions are to groups (RADIO, DISH)."""
    metadata: dict[str, bytes] = field(default_factory=dict)
    encode: Callable[[Sequence[Message]], list[bytes]] = encode_messages
    """Encodes a batch of messages if frames are not sealed."""
    get_buffer: BufferFactory = new_buffer
    """Returns the buffer for sealing a flush or opening a read. Its contents are consumed before the next call."""


_MAX_IDENTITY_FRAME_SIZE = 1024
"""Maximum size of the frame that forms a legacy peer's entire handshake. The specification allows 255."""


class ConnectionState(enum.Enum):
    """The state of a connection."""

    GREETING = "greeting"
    HANDSHAKE = "handshake"
    TRAFFIC = "traffic"
    CLOSED = "closed"


_TRAFFIC = ConnectionState.TRAFFIC
_UNSEALED = Sealing.NONE
_SEALED_STREAM = Sealing.STREAM
"""Aliases for the hot path, because a global is found faster than an enum member."""


class Connection:
    """The protocol state of one connection. See the module docstring for how to drive it."""

    __slots__ = (
        "_config",
        "_decoder",
        "_early",
        "_encode",
        "_events",
        "_exchange",
        "_has_plain_frames",
        "_heartbeat",
        "_injected",
        "_legacy_peer",
        "_mechanism",
        "_peer_minor",
        "_read_subscription",
        "_sealed",
        "_stream",
        "_timeout_at",
        "failure",
        "missed",
        "out",
        "state",
    )

    def __init__(self, config: ConnectionConfig, mechanism: Mechanism, now: float) -> None:
        self.state = ConnectionState.GREETING
        self._config = config
        self._set_mechanism(mechanism)
        self._decoder: FrameDecoder | V1Decoder = FrameDecoder(
            self._traffic_command, config.max_message_size, skips=config.skips_oversized
        )
        self._events: list[ConnectionEvent] = []
        self._early = b""
        self.failure: CoveyError | None = None
        self.missed = 0
        """Number of messages that the peer dropped because we were too slow; the owner resets it."""
        first = mechanism.names[0]
        self._exchange = VersionExchange(
            Greeting(first),
            config.socket_type,
            config.metadata.get("Identity", b""),
            may_downgrade=first == "NULL" and mechanism.state is MechanismState.EXCHANGING,
            choice=() if mechanism.name else mechanism.names,
        )
        self.out: list[bytes] = [self._exchange.begin()]
        """The next result of `data_to_send`."""
        if mechanism.starts_with_greeting:
            self._drain_mechanism()
        self._legacy_peer: PeerVersion | None = None
        self._has_plain_frames = False
        self._injected: list[Message] = []
        self._encode = config.encode
        self._peer_minor = 0
        self._read_subscription = group_message if config.by_group else subscription_message
        self._heartbeat = Heartbeat(config.heartbeat_interval, config.heartbeat_timeout)
        self._timeout_at = now + config.handshake_timeout if config.handshake_timeout else None

    # -- receiving ------------------------------------------------------------------------------------

    def receive_data(self, data: bytes | memoryview, now: float, limit: int = 1_000_000) -> list[Message]:
        """Feed received data and return the messages that it completes. With empty data, only decode what is buffered.

        Args:
            data: copied before return.
            now: monotonic seconds.
            limit: maximum number of messages to return, at least 1. The rest is buffered.

        Returns:
            Complete messages in order.

        Raises:
            ProtocolError: the peer violated ZMTP (HandshakeFailed during the handshake).
            AuthenticationFailed, PeerRefused: we refuse the peer, or it refuses us.
        """
        if data:
            self._heartbeat.record_activity(now)
        if self.state is _TRAFFIC and not self._early:
            return self._receive_traffic(data, limit)
        self._early += bytes(data)
        self._advance_handshake(now)
        return self._receive_early(limit)

    def _receive_early(self, limit: int) -> list[Message]:
        """Decode messages that arrived together with the end of the handshake."""
        if self.state is not ConnectionState.TRAFFIC:
            return []
        early = self._early
        self._early = b""
        injected = self._injected
        self._injected = []
        return injected + (self._receive_traffic(early, limit) if early else [])

    def _advance_handshake(self, now: float) -> None:
        try:
            if self.state is ConnectionState.GREETING:
                self._note_handshake_step(now)
                self._receive_greeting()
            if self._legacy_peer is not None and self.state is ConnectionState.HANDSHAKE:
                self._receive_legacy_identity(self._legacy_peer)
                return
            while self.state is ConnectionState.HANDSHAKE:
                if self._mechanism.state is MechanismState.AUTHENTICATING:
                    break  # Further commands wait for the authenticator's verdict.
                frame = split_handshake(self._early, self._mechanism)
                if frame is None:
                    break
                body, self._early = frame
                self._note_handshake_step(now)
                self._handshake_command(body)
            if self.state is ConnectionState.TRAFFIC:
                self._heartbeat.start(now)
                self._stream.start(now)
            elif len(self._early) > self._mechanism.max_early_bytes:
                raise HandshakeFailed("the peer sent too much before it was accepted")
        except AuthenticationFailed, PeerRefused, HandshakeFailed:
            self.state = ConnectionState.CLOSED
            raise
        except ProtocolError as error:
            self.state = ConnectionState.CLOSED
            raise HandshakeFailed(str(error)) from error

    def _note_handshake_step(self, now: float) -> None:
        if self._config.times_handshake_steps and self._timeout_at is not None:
            self._timeout_at = now + self._config.handshake_timeout

    def _receive_greeting(self) -> None:
        out, version = self._exchange.receive(self._early)
        if out:
            self.out.append(out)
        if version is None:
            return
        self._early = self._early[version.consumed :]
        self.state = ConnectionState.HANDSHAKE
        if version.greeting is None:
            self._legacy_peer = version
            return
        greeting = version.greeting
        self._choose_mechanism(greeting.mechanism)
        self._peer_minor = greeting.minor if greeting.major == 3 else 1
        self._drain_mechanism()
        self._advance_mechanism()  # NULL may need the authenticator before the peer sends a command

    def _choose_mechanism(self, name: str) -> None:
        """Continue with the mechanism that the peer's greeting names."""
        chosen = self._mechanism.for_peer(name)
        if chosen is None:
            ours = " or ".join(self._mechanism.names)
            theirs = printable(name.encode()) or "none"
            raise MechanismMismatch(theirs, ours)
        self._set_mechanism(chosen)

    def _set_mechanism(self, mechanism: Mechanism) -> None:
        self._mechanism = mechanism
        self._sealed = SealedFrames(mechanism, self._traffic_command)
        self._stream = SealedStream(mechanism, self._config.get_buffer)

    def _receive_legacy_identity(self, peer: PeerVersion) -> None:
        """Handle the single frame that forms a legacy peer's entire handshake."""
        if peer.major == 1:
            frame = split_v1(self._early, 0, _MAX_IDENTITY_FRAME_SIZE)
            if frame is None:
                if len(self._early) > 2 * _MAX_IDENTITY_FRAME_SIZE:
                    raise HandshakeFailed("the peer does not speak ZMTP")
                return
            flags, identity, end = frame
            if flags:
                raise HandshakeFailed("the peer does not speak ZMTP: its first bytes are not an identity")
            self._early = self._early[end:]
            self._decoder = V1Decoder(self._config.max_message_size)
            self._encode = encode_v1
        else:
            parts = split_frame(self._early, _MAX_IDENTITY_FRAME_SIZE)
            if parts is None:
                return
            identity, self._early = parts
        self._admit(peer.socket_type, {"Identity": identity})
        if peer.consumed == 0 and self._config.takes_subscriptions:
            self._injected.append(b"\x01")  # A ZMTP 1.0 SUB needs all messages, and filters them itself.

    def _handshake_command(self, body: bytes) -> None:
        try:
            self._mechanism.receive_command(body)
        finally:
            self._drain_mechanism()
        self._advance_mechanism()

    def _advance_mechanism(self) -> None:
        if self._mechanism.state is MechanismState.AUTHENTICATING:
            request = self._mechanism.authentication_request
            if request is not None:
                self._events.append(AuthenticationNeeded(request))
        elif self._mechanism.state is MechanismState.READY:
            metadata = self._mechanism.peer_metadata
            self._admit(metadata.get("Socket-Type", b"").decode("latin-1"), metadata)

    def _admit(self, socket_type: str, metadata: Mapping[str, bytes]) -> None:
        has_named_type = socket_type or "Socket-Type" in metadata
        if has_named_type and socket_type not in self._config.peer_types:
            theirs = printable(socket_type.encode())
            raise HandshakeFailed(f"a {self._config.socket_type} socket cannot talk to a {theirs} socket")
        listener = self._config.metadata.get(LISTENER)
        if listener and metadata.get(LISTENER, listener) != listener:
            raise WrongListener("the connection was meant for another owner of this port")
        self.state = ConnectionState.TRAFFIC
        self._timeout_at = None
        if self._mechanism.sealing is Sealing.MESSAGE:
            limit = self._config.max_message_size
            if limit >= 0:
                limit += SEAL_OVERHEAD
            self._decoder = FrameDecoder(self._traffic_command, limit, is_sealed=True)
        self._has_plain_frames = (
            self._mechanism.sealing is Sealing.NONE
            and self._legacy_peer is None
            and self._config.max_message_size < 0
        )
        properties = PeerProperties(
            socket_type=socket_type,
            identity=metadata.get("Identity", b""),
            mechanism=self._mechanism.name,
            user_id=self._mechanism.user_id,
            minor=self._peer_minor,
            metadata=dict(metadata),
            major=self._legacy_peer.major if self._legacy_peer is not None else 3,
        )
        self._events.append(HandshakeDone(properties))

    def authenticate(self, reply: AuthenticationReply, now: float) -> None:
        """Apply the authenticator's verdict; call `receive_data` with empty data afterwards.

        Raises:
            AuthenticationFailed: the peer is refused.
            HandshakeFailed: data that the peer sent meanwhile violates the protocol.
        """
        try:
            self._mechanism.authenticate(reply)
        except AuthenticationFailed:
            self.state = ConnectionState.CLOSED
            raise
        finally:
            self._drain_mechanism()
        self._advance_mechanism()
        self._advance_handshake(now)

    def _drain_mechanism(self) -> None:
        while (body := self._mechanism.next_command()) is not None:
            self.out.append(encode_command(body))

    # -- traffic ------------------------------------------------------------------------------------------

    def _receive_traffic(self, data: bytes | memoryview, limit: int) -> list[Message]:
        """Decode frames; an error after valid messages is stored in `failure` until they are delivered."""
        messages: list[Message] = []
        try:
            sealing = self._mechanism.sealing
            if sealing is _UNSEALED:
                self._decoder.feed(data, messages, limit)
            elif sealing is _SEALED_STREAM:
                self._stream.receive(data, self._decoder, messages, limit)
            else:
                self._receive_sealed(data, messages, limit)
        except (ProtocolError, PeerRefused) as error:
            self.state = ConnectionState.CLOSED
            if not messages:
                raise
            self.failure = error
        return messages

    def _receive_sealed(self, data: bytes | memoryview, messages: list[Message], limit: int) -> None:
        sealed: list[Message] = []
        try:
            self._decoder.feed(data, sealed, limit)
        finally:
            self._sealed.open(sealed, messages)

    def _traffic_command(self, body: bytes, messages: list[Message]) -> None:
        """Handle a command; unknown and malformed ones are ignored, as in libzmq."""
        if self._legacy_peer is not None:
            return  # 1.0 and 2.0 have no commands
        if body.startswith(PING):
            parts = decode_ping(body)
            if parts is not None:
                ttl, context = parts
                self._heartbeat.set_peer_ttl(ttl)
                self.out.extend(self._seal_command(encode_pong(context)))
        elif self._config.takes_subscriptions and (message := self._read_subscription(body)) is not None:
            messages.append(message)
        elif body.startswith(MISSED):
            self.missed += decode_missed(body)
        elif body.startswith(ERROR):
            raise PeerRefused(printable(body[len(ERROR) + 1 :]))

    # -- sending ------------------------------------------------------------------------------------

    def encode(self, messages: Sequence[Message]) -> Buffers:
        """Return buffers with `messages`, framed and sealed, in order. Valid only in the TRAFFIC state."""
        sealing = self._mechanism.sealing
        if sealing is _UNSEALED:
            return self._encode(messages)
        if sealing is _SEALED_STREAM:
            return self._stream.seal(encode_messages(messages))
        return seal_messages(self._mechanism, messages)

    def encode_subscription(self, topic: bytes, *, subscribe: bool) -> Buffers:
        """Return buffers with SUBSCRIBE or CANCEL in the format for the peer's version, or with JOIN or LEAVE."""
        if self._config.by_group:
            return self._seal_command((JOIN if subscribe else LEAVE) + topic)
        if self._peer_minor == 0:
            return self.encode([(b"\x01" if subscribe else b"\x00") + topic])
        return self._seal_command((SUBSCRIBE if subscribe else CANCEL) + topic)

    def encode_missed(self, count: int) -> Buffers:
        """Return buffers with MISSED; none for ZMTP 3.0 and older, which may not support unknown commands."""
        if self._legacy_peer is not None or self._peer_minor == 0:
            return []
        return self._seal_command(encode_missed(count))

    def _seal_command(self, body: bytes) -> list[bytes]:
        sealing = self._mechanism.sealing
        if sealing is Sealing.NONE:
            return [encode_frame_header(len(body), COMMAND), body]
        if sealing is Sealing.STREAM:
            return self._stream.seal_command(encode_command(body))
        sealed = self._mechanism.seal(INNER_COMMAND, body)
        return [encode_frame_header(len(sealed)), sealed]

    @property
    def is_plain(self) -> bool:
        """Whether frames are ZMTP 3, unsealed and unlimited in size, and the next byte starts a message."""
        decoder: Any = self._decoder  # It is a FrameDecoder, as the frames are plain.
        return self._has_plain_frames and not self._early and decoder.is_between_messages

    @property
    def buffered(self) -> int:
        """Number of bytes received but not yet returned as messages."""
        return self._decoder.buffered

    @property
    def has_buffered_messages(self) -> bool:
        """Whether `receive_data` stopped at its limit, so that calling it with empty data may return more messages."""
        return self._decoder.at_limit

    @property
    def seals_stream(self) -> bool:
        """Whether each flush is sealed as a whole, so that its messages cannot be requeued individually."""
        return self._mechanism.sealing is Sealing.STREAM

    def overhead(self, message: Message) -> int:
        """Return the bytes that sealing adds to a message, for counting the messages that were sent."""
        if self._mechanism.sealing is not Sealing.MESSAGE:
            return v1_overhead(message) if self._encode is encode_v1 else 0
        frames = (message,) if isinstance(message, bytes) else message
        total = 0
        for frame in frames:
            sealed_header = encode_frame_header(len(frame) + SEAL_OVERHEAD)
            plain_header = encode_frame_header(len(frame))
            total += SEAL_OVERHEAD + len(sealed_header) - len(plain_header)
        return total

    def data_to_send(self) -> list[bytes]:
        """Remove and return the data that the protocol itself must send (greeting, handshake, PING, PONG)."""
        out = self.out
        if out:
            self.out = []
        return out

    def next_event(self) -> ConnectionEvent | None:
        """Remove and return the oldest event, or return None."""
        return self._events.pop(0) if self._events else None

    # -- time ---------------------------------------------------------------------------------------------

    def next_timeout(self) -> float | None:
        """Return the time at which to call `handle_timeout`, or None."""
        if self._timeout_at is not None:
            return self._timeout_at
        return earlier(self._stream.next_timeout(), self._heartbeat.next_timeout())

    def reset_idle_timer(self, now: float) -> None:
        """Restart the idle timer, because the owner was not reading."""
        self._heartbeat.record_activity(now)

    def handle_timeout(self, now: float) -> None:
        """Run due timers: send a PING, or close an idle connection.

        Raises:
            HandshakeFailed: the handshake took too long.
            ProtocolError: the peer was silent for too long.
        """
        if self._timeout_at is not None and now >= self._timeout_at:
            self.state = ConnectionState.CLOSED
            raise HandshakeTimeout(f"no handshake within {self._config.handshake_timeout:g} s")
        self._stream.handle_timeout(now)
        silence = self._heartbeat.silence(now)
        if silence is not None:
            self.state = ConnectionState.CLOSED
            raise ProtocolError(f"the peer has been silent for {silence:.1f} s")
        if self._heartbeat.poll_ping(now):
            self.out.extend(self._seal_command(encode_ping(self._config.heartbeat_ttl)))
